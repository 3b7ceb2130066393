package redislock;

import java.io.IOException;
import java.net.InetAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.UUID;

/** Names that tell an operator who holds a lock. */
final class Origin {
    /** Host, process and program: web-7/4121/shop.jar. */
    static final String NAME = readable(host()) + "/" + ProcessHandle.current().pid() + "/" + readable(program());

    private Origin() {}

    static String newOwner() {
        return NAME + "/" + UUID.randomUUID();
    }

    private static String host() {
        try {
            Path name = Path.of("/proc/sys/kernel/hostname"); // InetAddress asks the DNS, which may take seconds
            return Files.exists(name) ? Files.readAllLines(name).get(0) : InetAddress.getLocalHost().getHostName();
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
