package cairn.hadoop;

import java.io.IOException;
import java.io.OutputStream;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.util.Objects;
import org.apache.hadoop.fs.FSExceptionMessages;
import org.apache.hadoop.fs.StreamCapabilities;
import org.apache.hadoop.fs.Syncable;

/** A stream that writes a file. {@code hflush} shows the data to all clients; {@code hsync} and close store it. */
final class Output extends OutputStream implements Syncable, StreamCapabilities {
    private static final int BUFFER_BYTES = 128 << 10;

    private final FileChannel file;
    private final ByteBuffer buffer = ByteBuffer.allocate(BUFFER_BYTES);
    /** The first failure. The kernel reports lost data only once, but no later call may claim success. */
    private IOException failure;
    private boolean isClosed;

    Output(FileChannel file) {
        this.file = file;
    }

    @Override
    public synchronized void write(int value) throws IOException {
        makeRoom();
        buffer.put((byte) value);
    }

    @Override
    public synchronized void write(byte[] bytes, int offset, int length) throws IOException {
        Objects.checkFromIndexSize(offset, length, bytes.length);
        for (int done = 0; done < length; ) {
            makeRoom();
            int count = Math.min(length - done, buffer.remaining());
            buffer.put(bytes, offset + done, count);
            done += count;
        }
    }

    /** Does nothing on a closed stream, because wrapping streams flush when they are closed a second time. */
    @Override
    public synchronized void flush() throws IOException {
        if (!isClosed) {
            drain(false);
        }
    }

    @Override
    public synchronized void hflush() throws IOException {
        drain(false);
    }

    @Override
    public synchronized void hsync() throws IOException {
        drain(true);
    }

    @Override
    public synchronized void close() throws IOException {
        if (isClosed) {
            return;
        }
        try (file) {
            drain(true);
        } finally {
            isClosed = true;
        }
    }

    @Override
    public boolean hasCapability(String capability) {
        return "hsync".equalsIgnoreCase(capability) || "hflush".equalsIgnoreCase(capability);
    }

    private void makeRoom() throws IOException {
        checkUsable();
        if (!buffer.hasRemaining()) {
            drain(false);
        }
    }

    private void drain(boolean syncs) throws IOException {
        checkUsable();
        try {
            Uninterrupted.run(() -> {
                for (buffer.flip(); buffer.hasRemaining(); ) {
                    file.write(buffer);
                }
                buffer.clear();
                if (syncs) {
                    file.force(true);
                }
            });
        } catch (IOException error) {
            failure = error;
            throw error;
        }
    }

    private void checkUsable() throws IOException {
        if (failure != null) {
            throw new IOException("An earlier write failed, so the file is incomplete. Write it again.", failure);
        }
        if (isClosed) {
            throw new IOException(FSExceptionMessages.STREAM_IS_CLOSED);
        }
    }
}
