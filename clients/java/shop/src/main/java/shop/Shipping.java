package shop;

import java.util.function.LongConsumer;
import org.springframework.stereotype.Service;
import redislock.Lease;
import redislock.Locks;

/** Ships each order on one machine at a time. */
@Service
public class Shipping {
    private final Locks locks;

    Shipping(Locks locks) {
        this.locks = locks;
    }

    public void ship(String order, LongConsumer carrier) throws InterruptedException {
        try (Lease lease = locks.acquire("shipping:" + order)) {
            carrier.accept(lease.fence());
        }
    }
}
