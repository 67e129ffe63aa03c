package cairn.hadoop;

import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static java.nio.charset.StandardCharsets.US_ASCII;
import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.net.URI;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.file.FileSystemException;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.nio.file.attribute.UserDefinedFileAttributeView;
import java.util.Arrays;
import java.util.Map;
import org.apache.hadoop.fs.InvalidPathException;

/** The directory on a Cairn mount that {@code cairn:///} refers to, and the system calls that Java makes awkward. */
final class Mount {
    private static final String ATTRIBUTES = "unix:isDirectory,size,mode,owner,group,lastModifiedTime,lastAccessTime";
    /** The size of the largest extended attribute on Linux. */
    private static final int XATTR_MAX_BYTES = 64 << 10;

    final Path root;

    /** Fails unless the directory is on a Cairn mount. A job would otherwise write to each machine's local disk. */
    Mount(String directory) throws IOException {
        root = Path.of(directory).toAbsolutePath();
        if (!isDirectory(stat(root)) || !isOnCairn(root)) {
            throw new IOException(root + " is not a directory on a Cairn mount. Mount Cairn there on every machine,"
                    + " or set " + CairnFileSystem.MOUNT + " to the mount point.");
        }
    }

    /** Finds the mount by its device number. Java's FileStore goes by the path, and would find an automounter. */
    private static boolean isOnCairn(Path local) throws IOException {
        long device = (Long) Files.getAttribute(local, "unix:dev");
        String number = ((device >> 8) & 0xfff) + ":" + ((device & 0xff) | ((device >> 12) & 0xfff00));
        return Files.readAllLines(Path.of("/proc/self/mountinfo"), ISO_8859_1).stream()
                .anyMatch(line -> line.split(" ")[2].equals(number) && line.contains(" - fuse.cairn "));
    }

    /** Returns the local path for an absolute path of the cairn scheme. */
    Path resolve(String absolute) {
        if (Arrays.asList(absolute.split("/")).contains("..")) {
            throw new InvalidPathException(absolute, "it leads above the root");
        }
        // Java encodes a string in the character set of the locale, which is often ASCII in a service. The escapes of
        // a URI become bytes directly, so that names are UTF-8 on every machine.
        StringBuilder uri = new StringBuilder("file://");
        for (byte each : absolute.getBytes(UTF_8)) {
            if (each == '/') {
                uri.append('/');
            } else {
                uri.append('%').append(Character.forDigit((each >> 4) & 15, 16));
                uri.append(Character.forDigit(each & 15, 16));
            }
        }
        Path parsed = Path.of(URI.create(uri.toString()));
        return parsed.getNameCount() == 0 ? root : root.resolve(parsed.subpath(0, parsed.getNameCount()));
    }

    /** Returns the last component of a local path, decoded as UTF-8 whatever the locale is. */
    static String name(Path local) {
        String name = local.getFileName().toString();
        if (name.chars().allMatch(each -> each < 128)) {
            return name;
        }
        String[] components = local.toUri().getPath().split("/");
        return components[components.length - 1];
    }

    /**
     * Returns the result of stat(2), or null if there is no such file. Unlike {@link Files#exists}, this does not
     * mistake a timeout or an I/O error for a missing file.
     */
    static Map<String, Object> stat(Path local) throws IOException {
        try {
            return Files.readAttributes(local, ATTRIBUTES);
        } catch (NoSuchFileException missing) {
            return null;
        } catch (FileSystemException error) {
            // ENOTDIR has no exception of its own.
            for (Path above = local.getParent(); above != null; above = above.getParent()) {
                if (Files.isRegularFile(above)) {
                    return null;
                }
            }
            throw error;
        }
    }

    /** Returns whether a result of {@link #stat} describes a directory. */
    static boolean isDirectory(Map<String, Object> stat) {
        return stat != null && (Boolean) stat.get("isDirectory");
    }

    /** Returns the text of the extended attribute {@code user.NAME}. */
    static String xattr(Path local, String name) throws IOException {
        ByteBuffer value = ByteBuffer.allocate(XATTR_MAX_BYTES);
        Files.getFileAttributeView(local, UserDefinedFileAttributeView.class).read(name, value);
        return new String(value.array(), 0, value.position(), US_ASCII);
    }

    /** Makes all earlier changes durable. On Cairn, an fsync of any directory covers the whole mount. */
    void sync() throws IOException {
        try (FileChannel directory = FileChannel.open(root)) {
            directory.force(true);
        }
    }
}
