package cairn.hadoop;

import java.io.EOFException;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.channels.AsynchronousFileChannel;
import org.apache.hadoop.fs.FSExceptionMessages;
import org.apache.hadoop.fs.FSInputStream;
import org.apache.hadoop.fs.FileSystem;

/** An unbuffered stream that reads a file. Reads at explicit positions may run concurrently. */
final class Input extends FSInputStream {
    /** Java copies each read through a native buffer of the same size, and the thread keeps that buffer. */
    private static final int READ_MAX_BYTES = 1 << 20;

    private final AsynchronousFileChannel file;
    private final FileSystem.Statistics statistics;
    private long position;

    Input(AsynchronousFileChannel file, FileSystem.Statistics statistics) {
        this.file = file;
        this.statistics = statistics;
    }

    @Override
    public int read(long from, byte[] buffer, int offset, int length) throws IOException {
        validatePositionedReadArgs(from, buffer, offset, length);
        if (length == 0) {
            return 0;
        }
        int count = Uninterrupted.read(file, ByteBuffer.wrap(buffer, offset, Math.min(length, READ_MAX_BYTES)), from);
        statistics.incrementBytesRead(Math.max(count, 0));
        return count;
    }

    @Override
    public synchronized int read(byte[] buffer, int offset, int length) throws IOException {
        int count = read(position, buffer, offset, length);
        position += Math.max(count, 0);
        return count;
    }

    @Override
    public int read() throws IOException {
        byte[] one = new byte[1];
        return read(one, 0, 1) < 0 ? -1 : one[0] & 0xff;
    }

    @Override
    public synchronized void seek(long to) throws IOException {
        if (to < 0) {
            throw new EOFException(FSExceptionMessages.NEGATIVE_SEEK);
        }
        position = to;
    }

    @Override
    public synchronized long getPos() {
        return position;
    }

    @Override
    public synchronized int available() throws IOException {
        return (int) Math.max(0, Math.min(file.size() - position, Integer.MAX_VALUE));
    }

    /** Returns false, because the mount has already tried every replica when a read fails. */
    @Override
    public boolean seekToNewSource(long to) {
        return false;
    }

    @Override
    public void close() throws IOException {
        file.close();
    }
}
