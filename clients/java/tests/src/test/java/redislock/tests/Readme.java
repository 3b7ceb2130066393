package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.io.IOException;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.stream.Stream;
import javax.tools.ToolProvider;

/** Finds and compiles the examples of the README and of other pages. */
final class Readme {
    static final String CLASSPATH = System.getProperty("java.class.path");

    private Readme() {}

    static String block(String words) throws IOException {
        return block(Path.of("README.md"), words);
    }

    static String block(Path page, String words) throws IOException {
        String[] parts = Files.readString(page).split("```\\w*");
        return Stream.of(parts).filter(part -> part.contains(words)).findFirst().orElseThrow();
    }

    static Class<?> compile(Path folder, String name, String code, String classpath) throws Exception {
        String file = Files.writeString(folder.resolve(name + ".java"), code).toString();
        assertEquals(
                0, ToolProvider.getSystemJavaCompiler().run(null, null, null, "-proc:none", "-cp", classpath, file));
        return load(folder, name);
    }

    static Class<?> load(Path folder, String name) throws Exception {
        return new URLClassLoader(new URL[] {folder.toUri().toURL()}).loadClass(name);
    }
}
