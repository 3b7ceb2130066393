package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertSame;

import java.io.File;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.FutureTask;
import java.util.function.Supplier;
import org.junit.jupiter.api.Test;
import redislock.testing.InMemoryLocks;

/**
 * What the library's threads inherit from the application. Each test loads the library anew, as a war does, so that it
 * has no threads from earlier tests.
 */
class BackgroundThreadTest {
    /** Loses a lock, and returns what the question gives on the thread that reports the loss. */
    public record Application(Supplier<?> question) implements Callable<Object> {
        @Override
        public Object call() throws Exception {
            try (var locks = new InMemoryLocks()) {
                var answer = new CompletableFuture<Object>();
                locks.acquire("k").onLost(() -> answer.complete(question.get()));
                locks.lose("k");
                return answer.get();
            }
        }
    }

    @Test
    void aCallbackHasTheApplicationsClassLoader() throws Exception {
        try (var loader = copyOfClassPath()) {
            assertSame(
                    loader, askInCallback(loader, () -> Thread.currentThread().getContextClassLoader()));
        }
    }

    @Test
    void aCallbackInheritsNoThreadLocals() throws Exception {
        var user = new InheritableThreadLocal<String>();
        user.set("alice");

        try (var loader = copyOfClassPath()) {
            assertNull(askInCallback(loader, user::get));
        }
    }

    private static Object askInCallback(ClassLoader loader, Supplier<?> question) throws Exception {
        Class<?> type = loader.loadClass(Application.class.getName());
        var application = (Callable<?>) type.getConstructor(Supplier.class).newInstance(question);
        var answer = new FutureTask<>(application);

        var main = new Thread(answer);
        main.setContextClassLoader(loader);
        main.start();

        return answer.get();
    }

    private static URLClassLoader copyOfClassPath() throws Exception {
        var urls = new ArrayList<URL>();
        for (String entry : System.getProperty("java.class.path").split(File.pathSeparator)) {
            urls.add(Path.of(entry).toUri().toURL());
        }

        return new URLClassLoader(urls.toArray(URL[]::new), ClassLoader.getPlatformClassLoader());
    }
}
