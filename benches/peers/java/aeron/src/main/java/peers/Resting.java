package peers;

import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import org.agrona.concurrent.IdleStrategy;

/** An idle strategy that sleeps while its cluster is at rest, so that other systems have the cores. */
record Resting(Options options, IdleStrategy inTurn) implements IdleStrategy {
    /** Far below the timeouts of the cluster, and below the warm-up of a slice. */
    private static final long SLEEP_NS = TimeUnit.MILLISECONDS.toNanos(40);

    @Override
    public void idle(int work) {
        if (work == 0 && options.isAtRest) {
            LockSupport.parkNanos(SLEEP_NS);
        } else {
            inTurn.idle(work);
        }
    }

    @Override
    public void idle() {
        if (options.isAtRest) {
            LockSupport.parkNanos(SLEEP_NS);
        } else {
            inTurn.idle();
        }
    }

    @Override
    public void reset() {
        inTurn.reset();
    }
}
