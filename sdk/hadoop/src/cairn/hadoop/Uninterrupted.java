package cairn.hadoop;

import java.io.IOException;
import java.io.InterruptedIOException;
import java.nio.ByteBuffer;
import java.nio.channels.AsynchronousFileChannel;
import java.nio.file.Path;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;

/**
 * File operations that an interrupt does not affect. Java closes a {@code FileChannel} when an interrupted thread uses
 * it, which would discard buffered data, or skip the sync after a change. The thread's interrupt status is kept.
 */
final class Uninterrupted {
    /** Nothing interrupts these threads. Their renames may never replace a target; see {@link ExclusiveRename}. */
    private static final ExecutorService THREADS = Executors.newCachedThreadPool(work -> {
        Thread thread = new Thread(work, "cairn-io");
        thread.setDaemon(true);
        return thread;
    });

    /** Saves a switch of threads for each read. */
    private static final ExecutorService CALLER =
            new ThreadPoolExecutor(0, 1, 0, TimeUnit.SECONDS, new SynchronousQueue<>()) {
                @Override
                public void execute(Runnable work) {
                    work.run();
                }
            };

    interface Work {
        void run() throws IOException;
    }

    private Uninterrupted() {}

    /** Does the work on another thread, and waits for its end. */
    static void run(Work work) throws IOException {
        Runnable task = () -> {
            try {
                work.run();
            } catch (IOException failure) {
                throw new CompletionException(failure);
            }
        };
        try {
            CompletableFuture.runAsync(task, THREADS).join();
        } catch (CompletionException wrapped) {
            throw causeOf(wrapped);
        }
    }

    /** Opens a file or a directory for reading. This kind of channel ignores interrupts, but it cannot append. */
    static AsynchronousFileChannel open(Path local) throws IOException {
        return AsynchronousFileChannel.open(local, Set.of(), CALLER);
    }

    /** Returns the number of bytes read, or -1 at the end of the file. */
    static int read(AsynchronousFileChannel file, ByteBuffer buffer, long from) throws IOException {
        try {
            // The read has ended before `get` is called. With a completion handler, Java would clear the interrupt.
            return file.read(buffer, from).get();
        } catch (ExecutionException wrapped) {
            throw causeOf(wrapped);
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
            throw new InterruptedIOException("The read was interrupted");
        }
    }

    private static IOException causeOf(Exception wrapped) {
        Throwable cause = wrapped.getCause();
        return cause instanceof IOException ? (IOException) cause : new IOException(cause);
    }
}
