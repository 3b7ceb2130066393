package shop;

import net.javacrumbs.shedlock.spring.annotation.SchedulerLock;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.scheduling.annotation.Scheduled;
import org.springframework.stereotype.Component;

/** Writes the reports once an hour, on one machine. */
@Component
public class Reports {
    /** A bean of this type is a report. */
    public interface Report {
        void write() throws Exception;
    }

    private final Iterable<Report> reports;

    Reports(ObjectProvider<Report> reports) {
        this.reports = reports.stream().toList();
    }

    @Scheduled(fixedDelay = 3_600_000)
    @SchedulerLock(name = "reports")
    public void writeAll() throws Exception {
        for (Report report : reports) {
            report.write();
        }
    }
}
