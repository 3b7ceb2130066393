package shop;

import com.baomidou.lock.annotation.Lock4j;
import org.springframework.stereotype.Service;

/** Refunds each order on one machine at a time, by lock4j's annotation and {@link LeaseExecutor}. */
@Service
public class Refunds {
    @Lock4j(name = "refund", keys = "#order", acquireTimeout = 500)
    public void refund(String order, Runnable payment) {
        payment.run();
    }
}
