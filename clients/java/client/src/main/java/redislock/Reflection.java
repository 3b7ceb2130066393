package redislock;

import java.lang.reflect.Field;
import java.lang.reflect.InvocationTargetException;
import java.util.Arrays;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;

/** Reaches what the libraries keep private, or have only in some versions. */
final class Reflection {
    private Reflection() {}

    static boolean hasMethod(Class<?> type, String name, Class<?>... parameters) {
        return Arrays.stream(type.getMethods())
                .anyMatch(it -> it.getName().equals(name) && Arrays.equals(it.getParameterTypes(), parameters));
    }

    /** Calls a public method without parameters. */
    static @Nullable Object call(Object target, String name) {
        try {
            return target.getClass().getMethod(name).invoke(target);
        } catch (InvocationTargetException failed) {
            throw failed.getCause() instanceof RuntimeException error ? error : new IllegalStateException(failed);
        } catch (ReflectiveOperationException error) {
            throw unsupported(target, name, error);
        }
    }

    static Object read(Object target, String name) {
        return reader(target, name).get();
    }

    /** Looks a field up once, and gives its current value at each call. */
    static Supplier<Object> reader(Object target, String name) {
        Field field = find(target, name);
        field.setAccessible(true);
        return () -> {
            try {
                return field.get(target);
            } catch (IllegalAccessException error) {
                throw unsupported(target, name, error);
            }
        };
    }

    private static Field find(Object target, String name) {
        for (Class<?> type = target.getClass(); type != null; type = type.getSuperclass()) {
            for (Field field : type.getDeclaredFields()) {
                if (field.getName().equals(name)) {
                    return field;
                }
            }
        }
        throw unsupported(target, name, null);
    }

    private static IllegalArgumentException unsupported(Object target, String member, @Nullable Throwable cause) {
        String type = target.getClass().getName();
        return new IllegalArgumentException("redislock can't use this " + type + ": it lacks " + member, cause);
    }
}
