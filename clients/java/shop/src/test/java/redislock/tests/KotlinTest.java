package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static redislock.tests.Support.until;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.function.Function;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.jetbrains.kotlin.cli.common.ExitCode;
import org.jetbrains.kotlin.cli.jvm.K2JVMCompiler;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.test.util.ReflectionTestUtils;
import redislock.Locks;

/** Compiles the README's function for Kotlin, and runs Checks.kt on the shop's locks. */
class KotlinTest extends ShopFixture {
    @Test
    void theRecipeStopsItsWorkAndReleasesOnEachWayOut(@TempDir Path folder) throws Exception {
        Path recipe = Files.writeString(folder.resolve("Recipe.kt"), Readme.block("suspend fun"));
        String libraries = Stream.of(Readme.CLASSPATH.split(":"))
                .filter(entry -> entry.matches(".*/(kotlin-stdlib|kotlinx|redislock-client)[^/]*"))
                .collect(Collectors.joining(":"));
        String checks = "shop/src/test/kotlin/Checks.kt";
        String[] arguments = {"-no-stdlib", "-cp", libraries, "-d", folder.toString(), recipe.toString(), checks};
        assertEquals(ExitCode.OK, new K2JVMCompiler().exec(System.err, arguments));

        try (var context = run()) {
            Function<String, Object> call = server::call;
            ReflectionTestUtils.invokeMethod(
                    Readme.load(folder, "ChecksKt"), "checkAll", context.getBean(Locks.class), call);
            until(() -> server.call("KEYS k*").equals(List.of()));
        }
    }
}
