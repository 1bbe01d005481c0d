// Threads, a timer, the collector, compiled code, and a mapped file in /tmp. Ends when there is a file "stop".
import java.nio.channels.FileChannel;
import java.nio.file.*;
import java.util.concurrent.*;
import java.util.stream.LongStream;

public class Chain {
    public static void main(String[] args) throws Exception {
        var pool = Executors.newScheduledThreadPool(3);
        var temp = Files.createTempFile("chain", null);
        var count = FileChannel.open(temp, StandardOpenOption.READ, StandardOpenOption.WRITE).map(FileChannel.MapMode.READ_WRITE, 0, 8);
        boolean right = true;
        for (long round = 0; right && !Files.exists(Path.of("stop")); round++) {
            long n = 100_000 + round;
            var sum = pool.schedule(() -> LongStream.rangeClosed(1, n).boxed().toList().stream().reduce(0L, Long::sum), 100, TimeUnit.MILLISECONDS);
            Files.writeString(Path.of("ready"), "x", StandardOpenOption.CREATE, StandardOpenOption.APPEND);
            right = sum.get() == n * (n + 1) / 2 && count.getLong(0) == round && Files.size(Path.of("ready")) == round + 1;
            count.putLong(0, round + 1);
        }
        Files.delete(temp);
        System.out.println(right ? "in step" : "out of step");
        System.exit(7);
    }
}
