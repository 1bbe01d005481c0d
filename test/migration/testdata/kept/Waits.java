import java.io.File;

/** A JVM maps and locks its performance counters in /tmp. */
public class Waits {
    public static void main(String[] args) throws Exception {
        new File("java.ready").createNewFile();
        while (!new File("java.stop").exists()) {
            Thread.sleep(100);
        }
        System.out.println("done");
    }
}
