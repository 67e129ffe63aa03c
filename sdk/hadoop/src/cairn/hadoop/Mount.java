package cairn.hadoop;

import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static java.nio.charset.StandardCharsets.US_ASCII;
import static java.nio.file.LinkOption.NOFOLLOW_LINKS;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.channels.AsynchronousFileChannel;
import java.nio.file.AccessDeniedException;
import java.nio.file.FileSystemException;
import java.nio.file.Files;
import java.nio.file.LinkOption;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.nio.file.attribute.UserDefinedFileAttributeView;
import java.util.Arrays;
import java.util.Map;
import org.apache.hadoop.fs.InvalidPathException;

/** The directory on a Cairn mount that {@code cairn:///} refers to, and the system calls that Java makes awkward. */
final class Mount {
    private static final String ATTRIBUTES =
            "unix:isDirectory,isSymbolicLink,fileKey,size,mode,owner,group,lastModifiedTime,lastAccessTime";
    /** The size of the largest extended attribute on Linux. */
    private static final int XATTR_MAX_BYTES = 64 << 10;
    /** ENOTDIR and ENAMETOOLONG have no exceptions of their own, and their texts depend on the locale. */
    private static final String NOT_A_DIRECTORY = reasonOfFailure("/proc/self/mountinfo/below");
    private static final String NAME_TOO_LONG = reasonOfFailure("/" + "x".repeat(4096));
    /** Java appends this to the text of ELOOP. */
    private static final String LOOP = " or unable to access attributes of symbolic link";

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
        Path parsed = Names.toLocal(absolute);
        return parsed.getNameCount() == 0 ? root : root.resolve(parsed.subpath(0, parsed.getNameCount()));
    }

    /**
     * Returns the result of stat(2), or null if the path leads to no file. Unlike {@link Files#exists}, this does not
     * mistake a timeout or an I/O error for a missing file.
     */
    static Map<String, Object> stat(Path local, LinkOption... options) throws IOException {
        try {
            return Files.readAttributes(local, ATTRIBUTES, options);
        } catch (NoSuchFileException missing) {
            return null;
        } catch (FileSystemException error) {
            String reason = String.valueOf(error.getReason());
            if (reason.equals(NOT_A_DIRECTORY) || reason.endsWith(LOOP)) {
                return null;
            }
            throw error;
        }
    }

    private static String reasonOfFailure(String path) {
        try {
            Files.readAttributes(Path.of(path), "size");
            return null;
        } catch (IOException error) {
            return error instanceof FileSystemException ? ((FileSystemException) error).getReason() : null;
        }
    }

    /** Returns what a listing shows for an entry of a directory, or null if it leaves the entry out. */
    static Map<String, Object> statEntry(Path entry) throws IOException {
        Map<String, Object> itself = stat(entry, NOFOLLOW_LINKS);
        if (itself == null || !(Boolean) itself.get("isSymbolicLink")) {
            return itself;
        }
        Map<String, Object> target;
        try {
            target = stat(entry);
        } catch (AccessDeniedException closed) {
            // It may lead to data, so it appears as a file that cannot be read.
            return itself;
        } catch (FileSystemException error) {
            if (String.valueOf(error.getReason()).equals(NAME_TOO_LONG)) {
                return null;
            }
            throw error;
        }
        // A recursive listing would show the same files again and again below a link to a directory above it.
        for (Path above = entry.getParent(); isDirectory(target) && above != null; above = above.getParent()) {
            if (isSame(target, stat(above))) {
                return null;
            }
        }
        return target;
    }

    /** Returns whether two results of {@link #stat} describe the same inode. */
    static boolean isSame(Map<String, Object> one, Map<String, Object> other) {
        return one != null && other != null && one.get("fileKey").equals(other.get("fileKey"));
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
        try (AsynchronousFileChannel directory = Uninterrupted.open(root)) {
            directory.force(true);
        }
    }
}
