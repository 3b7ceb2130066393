package redislock;

import java.io.IOException;
import java.net.InetAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.UUID;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;

/**
 * What an owner tells an operator about its holder. An owner is {@code host/process/program/random}, and then a space
 * and the label, if there is one.
 */
record Origin(@Nullable String host, @Nullable Long process, String label) {
    private static final Pattern OWNER =
            Pattern.compile("(?<host>[^/ ]+)/(?<process>\\d{1,18})/[^/ ]+/[^/ ]+( (?<label>.*))?", Pattern.DOTALL);

    /** For example, web-7/4121/shop.jar/. */
    private static final String PREFIX =
            readable(hostName()) + "/" + ProcessHandle.current().pid() + "/" + readable(program()) + "/";

    static String newOwner(String label) {
        String owner = PREFIX.concat(UUID.randomUUID().toString());
        return label.isEmpty() ? owner : owner + " " + label;
    }

    /** An owner of another form has no host, process or label. */
    static Origin of(String owner) {
        Matcher parts = OWNER.matcher(owner);
        if (!parts.matches()) {
            return new Origin(null, null, "");
        }

        String label = parts.group("label");
        return new Origin(parts.group("host"), Long.valueOf(parts.group("process")), label == null ? "" : label);
    }

    private static String hostName() {
        try {
            // InetAddress asks the DNS, which may take seconds.
            Path name = Path.of("/proc/sys/kernel/hostname");
            return Files.exists(name)
                    ? Files.readAllLines(name).get(0)
                    : InetAddress.getLocalHost().getHostName();
        } catch (IOException unknown) {
            return "";
        }
    }

    private static String program() {
        return System.getProperty("sun.java.command", "java").split(" ", 2)[0].replaceAll(".*[/\\\\]", "");
    }

    private static String readable(String name) {
        String plain = name.replaceAll("[^A-Za-z0-9._-]", "_");
        return plain.isEmpty() ? "unknown" : plain.substring(0, Math.min(64, plain.length()));
    }
}
