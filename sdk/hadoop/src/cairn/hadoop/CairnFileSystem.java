package cairn.hadoop;

import static java.nio.file.LinkOption.NOFOLLOW_LINKS;
import static java.nio.file.StandardOpenOption.APPEND;
import static java.nio.file.StandardOpenOption.CREATE_NEW;
import static java.nio.file.StandardOpenOption.WRITE;

import java.io.FileNotFoundException;
import java.io.IOException;
import java.net.URI;
import java.nio.channels.FileChannel;
import java.nio.file.AccessMode;
import java.nio.file.DirectoryIteratorException;
import java.nio.file.DirectoryNotEmptyException;
import java.nio.file.DirectoryStream;
import java.nio.file.FileStore;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.StandardCopyOption;
import java.nio.file.attribute.BasicFileAttributeView;
import java.nio.file.attribute.FileAttribute;
import java.nio.file.attribute.FileTime;
import java.nio.file.attribute.UserPrincipal;
import java.nio.file.attribute.UserPrincipalLookupService;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.EnumSet;
import java.util.Iterator;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.NoSuchElementException;
import java.util.Set;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.BlockLocation;
import org.apache.hadoop.fs.BufferedFSInputStream;
import org.apache.hadoop.fs.CommonPathCapabilities;
import org.apache.hadoop.fs.CreateFlag;
import org.apache.hadoop.fs.FSDataInputStream;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.FileAlreadyExistsException;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.FsServerDefaults;
import org.apache.hadoop.fs.FsStatus;
import org.apache.hadoop.fs.LocatedFileStatus;
import org.apache.hadoop.fs.Options;
import org.apache.hadoop.fs.ParentNotDirectoryException;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.PathFilter;
import org.apache.hadoop.fs.PathIsNotEmptyDirectoryException;
import org.apache.hadoop.fs.RemoteIterator;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.util.Progressable;

/**
 * The Hadoop file system {@code cairn:///PATH}, which works on a Cairn mount. Each call that changes something is
 * durable when it returns, except that a new file is durable once it is closed or synced. See docs/spark.md.
 */
public final class CairnFileSystem extends FileSystem {
    static final String SCHEME = "cairn";
    static final String MOUNT = "fs.cairn.mount";
    private static final String BLOCK_SIZE = "fs.cairn.block.size";
    private static final String RESOLVE_HOSTS = "fs.cairn.resolve.hosts";
    private static final URI ROOT = URI.create(SCHEME + ":///");
    private static final int READ_BUFFER_BYTES = 64 << 10;
    private static final int STICKY = 01000;
    private static final Set<String> CAPABILITIES =
            Set.of(CommonPathCapabilities.FS_APPEND, CommonPathCapabilities.FS_PERMISSIONS);

    private Mount mount;
    private Locations locations;
    private FsPermission umask;
    private long blockSize;
    private volatile Path workingDirectory = new Path(ROOT);

    @Override
    public void initialize(URI uri, Configuration configuration) throws IOException {
        if (uri.getAuthority() != null) {
            throw new IOException(uri + " names a host. Write three slashes before the path, as in cairn:///data.");
        }
        super.initialize(uri, configuration);
        setConf(configuration);
        mount = new Mount(configuration.getTrimmed(MOUNT, "/mnt/cairn"));
        locations = new Locations(configuration.getBoolean(RESOLVE_HOSTS, false));
        umask = FsPermission.getUMask(configuration);
        blockSize = configuration.getLongBytes(BLOCK_SIZE, 128 << 20);
        if (blockSize <= 0) {
            throw new IOException(BLOCK_SIZE + " is " + blockSize + ". Set it to a positive size, such as 128m.");
        }
    }

    @Override
    public String getScheme() {
        return SCHEME;
    }

    @Override
    public URI getUri() {
        return ROOT;
    }

    @Override
    public Path getWorkingDirectory() {
        return workingDirectory;
    }

    @Override
    public void setWorkingDirectory(Path directory) {
        workingDirectory = makeQualified(directory);
    }

    @Override
    @SuppressWarnings("deprecation")
    public long getDefaultBlockSize() {
        return blockSize;
    }

    @Override
    public long getDefaultBlockSize(Path path) {
        return blockSize;
    }

    @Override
    @SuppressWarnings("deprecation")
    public FsServerDefaults getServerDefaults() throws IOException {
        FsServerDefaults usual = super.getServerDefaults();
        // FileContext creates no file unless this divides the block size, although the jar writes no checksums.
        int bytesPerChecksum = blockSize % usual.getBytesPerChecksum() == 0 ? usual.getBytesPerChecksum() : 1;
        return new FsServerDefaults(blockSize, bytesPerChecksum, usual.getWritePacketSize(), usual.getReplication(),
                usual.getFileBufferSize(), false, usual.getTrashInterval(), usual.getChecksumType(), "");
    }

    @Override
    public boolean hasPathCapability(Path path, String capability) throws IOException {
        return super.hasPathCapability(path, capability) || CAPABILITIES.contains(capability.toLowerCase(Locale.ROOT));
    }

    @Override
    public FileStatus getFileStatus(Path path) throws IOException {
        return status(makeQualified(path), existing(path));
    }

    @Override
    public FileStatus[] listStatus(Path path) throws IOException {
        FileStatus status = getFileStatus(path);
        if (!status.isDirectory()) {
            return new FileStatus[] {status};
        }
        List<FileStatus> found = new ArrayList<>();
        try (DirectoryStream<java.nio.file.Path> entries = Files.newDirectoryStream(local(path))) {
            for (java.nio.file.Path entry : entries) {
                Map<String, Object> stat = Mount.statEntry(entry);
                if (stat != null) {
                    found.add(status(child(status.getPath(), Names.of(entry)), stat));
                }
            }
        } catch (NoSuchFileException removed) {
            throw missing(path);
        } catch (DirectoryIteratorException error) {
            throw error.getCause();
        }
        found.sort(null);
        return found.toArray(new FileStatus[0]);
    }

    /** Leaves out the files that are removed during the iteration. The inherited method would fail. */
    @Override
    protected RemoteIterator<LocatedFileStatus> listLocatedStatus(Path path, PathFilter filter) throws IOException {
        Iterator<FileStatus> entries = Arrays.asList(listStatus(path, filter)).iterator();
        return new RemoteIterator<>() {
            private LocatedFileStatus next;

            @Override
            public boolean hasNext() throws IOException {
                while (next == null && entries.hasNext()) {
                    next = located(entries.next());
                }
                return next != null;
            }

            @Override
            public LocatedFileStatus next() throws IOException {
                if (!hasNext()) {
                    throw new NoSuchElementException("No more entries in " + path);
                }
                LocatedFileStatus found = next;
                next = null;
                return found;
            }
        };
    }

    /** Returns null if the file has been removed. */
    private LocatedFileStatus located(FileStatus entry) throws IOException {
        try {
            BlockLocation[] blocks = entry.isFile() ? getFileBlockLocations(entry, 0, entry.getLen()) : null;
            return new LocatedFileStatus(entry, blocks);
        } catch (FileNotFoundException removed) {
            return null;
        }
    }

    @Override
    public BlockLocation[] getFileBlockLocations(FileStatus file, long start, long length) throws IOException {
        if (file == null) {
            return null;
        }
        if (start < 0 || length < 0) {
            throw new IllegalArgumentException("The start " + start + " or the length " + length + " is negative");
        }
        try {
            return locations.of(local(file.getPath()), start, start + Math.min(length, file.getLen() - start));
        } catch (NoSuchFileException removed) {
            throw missing(file.getPath());
        }
    }

    @Override
    public FsStatus getStatus(Path path) throws IOException {
        if (path != null) {
            existing(path);
        }
        FileStore store = Files.getFileStore(path == null ? mount.root : local(path));
        long total = store.getTotalSpace();
        return new FsStatus(total, total - store.getUnallocatedSpace(), store.getUsableSpace());
    }

    @Override
    public FSDataInputStream open(Path path, int bufferSize) throws IOException {
        Input input = new Input(openFile(path, Uninterrupted::open), statistics);
        return new FSDataInputStream(new BufferedFSInputStream(input, Math.max(bufferSize, READ_BUFFER_BYTES)));
    }

    @Override
    public FSDataOutputStream append(Path path, int bufferSize, Progressable progress) throws IOException {
        long length = getFileStatus(path).getLen();
        FileChannel file = openFile(path, local -> FileChannel.open(local, APPEND));
        return new FSDataOutputStream(new Output(file), statistics, length);
    }

    @Override
    public FSDataOutputStream create(Path path, FsPermission permission, boolean overwrite, int bufferSize,
            short replication, long ignoredBlockSize, Progressable progress) throws IOException {
        Trees.createParents(local(path), masked(FsPermission.getDirDefault()));
        return createFile(path, permission, overwrite);
    }

    @Override
    public FSDataOutputStream createNonRecursive(Path path, FsPermission permission, EnumSet<CreateFlag> flags,
            int bufferSize, short replication, long ignoredBlockSize, Progressable progress) throws IOException {
        checkParent(path);
        return createFile(path, permission, flags.contains(CreateFlag.OVERWRITE));
    }

    @Override
    public boolean mkdirs(Path path, FsPermission permission) throws IOException {
        FsPermission mode = masked(permission == null ? FsPermission.getDirDefault() : permission);
        java.nio.file.Path local = local(path);
        if (Trees.createDirectory(local, mode, masked(FsPermission.getDirDefault()))) {
            if (permission != null && permission.getStickyBit()) {
                Files.setAttribute(local, "unix:mode", (Integer) existing(path).get("mode") | STICKY);
            }
            mount.sync();
        }
        return true;
    }

    /** Follows HDFS: a directory as the target receives the source, and a refusal is reported by the result. */
    @Override
    public boolean rename(Path source, Path target) throws IOException {
        Path from = makeQualified(source);
        Path to = makeQualified(target);
        if (from.isRoot()) {
            return false;
        }
        if (!from.equals(to) && Mount.isDirectory(Mount.stat(local(to)))) {
            to = child(to, from.getName());
        }
        if (from.equals(to)) {
            return exists(from);
        }
        if (local(to).startsWith(local(from))) {
            return false;
        }
        try {
            rename(from, to, Options.Rename.NONE);
            return true;
        } catch (FileNotFoundException | FileAlreadyExistsException | ParentNotDirectoryException refused) {
            return false;
        }
    }

    /** Renames to exactly this target, in one step. */
    @Override
    @SuppressWarnings("deprecation")
    protected void rename(Path source, Path target, Options.Rename... options) throws IOException {
        existing(source);
        checkParent(target);
        try {
            if (Arrays.asList(options).contains(Options.Rename.OVERWRITE)) {
                replace(source, target);
            } else if (exists(target) || !ExclusiveRename.rename(local(source), local(target))) {
                // The first test covers two links to one file, for which rename(2) succeeds without an effect.
                throw new FileAlreadyExistsException("Cannot rename " + source + ", because " + target + " exists");
            }
        } catch (NoSuchFileException removed) {
            throw new FileNotFoundException(source + " or the parent of " + target + " does not exist");
        }
        mount.sync();
    }

    private void replace(Path source, Path target) throws IOException {
        java.nio.file.Path from = local(source);
        java.nio.file.Path to = local(target);
        Map<String, Object> moved = Mount.stat(from, NOFOLLOW_LINKS);
        if (!Mount.isSame(moved, Mount.stat(to, NOFOLLOW_LINKS))) {
            Files.move(from, to, StandardCopyOption.ATOMIC_MOVE);
        } else if (Mount.isDirectory(moved)
                || (from.endsWith(to.getFileName()) && Files.isSameFile(from.getParent(), to.getParent()))) {
            throw new FileAlreadyExistsException(source + " and " + target + " are the same");
        } else {
            // For two links to one file, rename(2) succeeds and keeps both.
            Files.delete(from);
        }
    }

    @Override
    public boolean delete(Path path, boolean recursive) throws IOException {
        java.nio.file.Path local = local(path);
        if (local.equals(mount.root) || Mount.stat(local, NOFOLLOW_LINKS) == null) {
            return false;
        }
        try {
            if (recursive) {
                Trees.remove(local);
            } else if (!Files.deleteIfExists(local)) {
                return false;
            }
        } catch (DirectoryNotEmptyException notEmpty) {
            throw new PathIsNotEmptyDirectoryException(path.toString());
        }
        mount.sync();
        return true;
    }

    @Override
    public void setPermission(Path path, FsPermission permission) throws IOException {
        Map<String, Object> stat = existing(path);
        // Hadoop does not know the setgid bit of a directory. Like chmod(1), this call keeps that bit.
        int kept = Mount.isDirectory(stat) ? (Integer) stat.get("mode") & 02000 : 0;
        Files.setAttribute(local(path), "unix:mode", kept | permission.toShort());
        mount.sync();
    }

    @Override
    public void setOwner(Path path, String user, String group) throws IOException {
        existing(path);
        UserPrincipalLookupService names = mount.root.getFileSystem().getUserPrincipalLookupService();
        if (user != null) {
            Files.setOwner(local(path), names.lookupPrincipalByName(user));
        }
        if (group != null) {
            Files.setAttribute(local(path), "posix:group", names.lookupPrincipalByGroupName(group));
        }
        mount.sync();
    }

    @Override
    public void setTimes(Path path, long modified, long accessed) throws IOException {
        existing(path);
        Files.getFileAttributeView(local(path), BasicFileAttributeView.class)
                .setTimes(time(modified), time(accessed), null);
        mount.sync();
    }

    /** Returns false, because an administrator sets the replication factor of a directory with cairnctl. */
    @Override
    public boolean setReplication(Path path, short replication) {
        return false;
    }

    /**
     * Creates a new inode, also when it overwrites. As on HDFS, the readers and writers of the old file then cannot mix
     * their bytes with those of the new file.
     */
    private FSDataOutputStream createFile(Path path, FsPermission permission, boolean overwrite) throws IOException {
        java.nio.file.Path local = local(path);
        FileAttribute<?> mode = Trees.mode(masked(permission == null ? FsPermission.getFileDefault() : permission));
        while (true) {
            try {
                FileChannel file = FileChannel.open(local, Set.of(CREATE_NEW, WRITE), mode);
                return new FSDataOutputStream(new Output(file), statistics);
            } catch (java.nio.file.FileAlreadyExistsException exists) {
                if (!overwrite || !removeToOverwrite(local)) {
                    throw new FileAlreadyExistsException(path + " already exists");
                }
            } catch (NoSuchFileException removed) {
                throw missing(makeQualified(path).getParent());
            }
        }
    }

    /** Returns false for a directory. As on HDFS, the caller must be allowed to write the old file. */
    private static boolean removeToOverwrite(java.nio.file.Path local) throws IOException {
        Map<String, Object> old = Mount.stat(local);
        if (Mount.isDirectory(old)) {
            return false;
        }
        try {
            if (old != null) {
                local.getFileSystem().provider().checkAccess(local, AccessMode.WRITE);
            }
            Files.delete(local);
            return true;
        } catch (NoSuchFileException removedByAnother) {
            return true;
        }
    }

    private interface Opener<T> {
        T open(java.nio.file.Path local) throws IOException;
    }

    private <T> T openFile(Path path, Opener<T> opener) throws IOException {
        if (Mount.isDirectory(existing(path))) {
            throw new FileNotFoundException(path + " is a directory");
        }
        try {
            return opener.open(local(path));
        } catch (NoSuchFileException removed) {
            throw missing(path);
        }
    }

    private void checkParent(Path path) throws IOException {
        Path parent = makeQualified(path).getParent();
        if (parent != null && !Mount.isDirectory(existing(parent))) {
            throw new ParentNotDirectoryException(parent + " is not a directory");
        }
    }

    private Map<String, Object> existing(Path path) throws IOException {
        Map<String, Object> stat = Mount.stat(local(path));
        if (stat == null) {
            throw missing(path);
        }
        return stat;
    }

    private FileStatus status(Path path, Map<String, Object> stat) {
        boolean isDirectory = Mount.isDirectory(stat);
        return new FileStatus(
                isDirectory ? 0 : (Long) stat.get("size"),
                isDirectory,
                1,
                blockSize,
                ((FileTime) stat.get("lastModifiedTime")).toMillis(),
                ((FileTime) stat.get("lastAccessTime")).toMillis(),
                new FsPermission((short) ((Integer) stat.get("mode") & (STICKY | 0777))),
                ((UserPrincipal) stat.get("owner")).getName(),
                ((UserPrincipal) stat.get("group")).getName(),
                path);
    }

    private java.nio.file.Path local(Path path) {
        return mount.resolve(makeQualified(path).toUri().getPath());
    }

    private FsPermission masked(FsPermission permission) {
        return permission.applyUMask(umask);
    }

    /** Appends a name to a path. Hadoop's own constructor would take a name with a colon for a URI. */
    private static Path child(Path directory, String name) {
        return new Path(SCHEME, null, (directory.isRoot() ? "" : directory.toUri().getPath()) + "/" + name);
    }

    /** Converts a time, of which -1 means "unchanged". */
    private static FileTime time(long milliseconds) {
        return milliseconds == -1 ? null : FileTime.fromMillis(milliseconds);
    }

    private static FileNotFoundException missing(Path path) {
        return new FileNotFoundException(path + " does not exist");
    }
}
