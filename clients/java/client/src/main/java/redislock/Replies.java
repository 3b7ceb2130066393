package redislock;

import java.util.List;
import java.util.LongSummaryStatistics;
import java.util.Objects;
import java.util.function.ToLongFunction;
import org.jspecify.annotations.Nullable;

/** Reads the server's replies. A reply of another shape than the command's contract names is an error. */
final class Replies {
    private Replies() {}

    static long token(@Nullable Object reply) {
        if (reply instanceof Long token && token > 0) {
            return token;
        }
        throw unexpected("a token", reply);
    }

    /** Whether the reply to a request or a renewal is neither Null nor Null for each key. */
    static boolean hasToken(@Nullable Object reply) {
        return reply instanceof List<?> items ? items.stream().anyMatch(Objects::nonNull) : reply != null;
    }

    static long number(@Nullable Object reply) {
        if (reply instanceof Long number) {
            return number;
        }
        throw unexpected("a number", reply);
    }

    static long count(@Nullable Object reply) {
        if (reply instanceof Long count && count >= 0) {
            return count;
        }
        throw unexpected("a count", reply);
    }

    static String text(@Nullable Object reply) {
        if (reply instanceof String text) {
            return text;
        }
        throw unexpected("a string", reply);
    }

    static List<?> array(@Nullable Object reply) {
        if (reply instanceof List<?> items) {
            return items;
        }
        throw unexpected("an array", reply);
    }

    static List<?> array(@Nullable Object reply, int size) {
        if (reply instanceof List<?> items && items.size() == size) {
            return items;
        }
        throw unexpected("an array of " + size, reply);
    }

    /** Reads a reply that has a number or Null for each key. Returns the lowest number, or null if a key has none. */
    static @Nullable Long lowest(@Nullable Object reply, int keys, ToLongFunction<Object> number) {
        if (keys == 1) {
            return reply == null ? null : number.applyAsLong(reply);
        }

        LongSummaryStatistics numbers = array(reply, keys).stream()
                .filter(Objects::nonNull)
                .mapToLong(number)
                .summaryStatistics();
        return numbers.getCount() == keys ? numbers.getMin() : null;
    }

    /** Looks a name up in a map, which arrives as a flat array. Returns null if the map lacks the name. */
    static @Nullable Object field(@Nullable Object map, String name) {
        List<?> items = array(map);
        for (int i = 0; i + 1 < items.size(); i += 2) {
            if (name.equals(items.get(i))) {
                return items.get(i + 1);
            }
        }
        return null;
    }

    static LockException unexpected(String wanted, @Nullable Object reply) {
        return new LockException("", "expected " + wanted + " from the server, but got " + reply, null);
    }
}
