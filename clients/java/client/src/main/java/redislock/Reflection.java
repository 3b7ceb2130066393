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
            throw unsupported(target.getClass(), name, error);
        }
    }

    static <T> T read(Object target, String name, Class<T> type) {
        return reader(target, name, type).get();
    }

    /** Looks a field up once, and gives its current value at each call. */
    static <T> Supplier<T> reader(Object target, String name, Class<T> type) {
        Field field = field(target.getClass(), name, type);
        return () -> {
            try {
                return type.cast(field.get(target));
            } catch (IllegalAccessException error) {
                throw unsupported(target.getClass(), name, error);
            }
        };
    }

    /** Fails unless the class has a field of this name and type. */
    static Field field(Class<?> owner, String name, Class<?> type) {
        for (Class<?> ancestor = owner; ancestor != null; ancestor = ancestor.getSuperclass()) {
            for (Field field : ancestor.getDeclaredFields()) {
                if (field.getName().equals(name) && type.isAssignableFrom(field.getType())) {
                    field.setAccessible(true);
                    return field;
                }
            }
        }
        throw unsupported(owner, "the field " + type.getSimpleName() + " " + name, null);
    }

    private static IllegalArgumentException unsupported(Class<?> owner, String member, @Nullable Throwable cause) {
        String message = "redislock can't use this " + owner.getName() + ": it lacks " + member;
        return new IllegalArgumentException(message, cause);
    }
}
