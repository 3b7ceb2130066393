package redislock.testing;

import java.util.List;

/**
 * A command of one owner, as this client writes it.
 *
 * @param keys its keys
 * @param owner its owner
 * @param rest the words after the owner: the ttl, if the command has one, and the options
 */
record Request(List<String> keys, String owner, List<String> rest) {
    static Request of(List<String> command) {
        boolean hasSeveralKeys = command.get(0).startsWith("LOCK.M");
        int first = hasSeveralKeys ? 2 : 1;
        int end = first + (hasSeveralKeys ? Integer.parseInt(command.get(1)) : 1);
        return new Request(command.subList(first, end), command.get(end), command.subList(end + 1, command.size()));
    }

    long ttl() {
        return Long.parseLong(rest.get(0));
    }

    boolean has(String option) {
        return rest.contains(option);
    }

    long number(String option, long absent) {
        return has(option) ? Long.parseLong(rest.get(rest.indexOf(option) + 1)) : absent;
    }
}
