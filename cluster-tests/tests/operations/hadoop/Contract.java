import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.EOFException;
import java.io.FileNotFoundException;
import java.io.IOException;
import java.io.RandomAccessFile;
import java.net.URI;
import java.nio.file.AccessDeniedException;
import java.nio.file.Files;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.EnumSet;
import java.util.List;
import java.util.Objects;
import java.util.Random;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.concurrent.Callable;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.BlockLocation;
import org.apache.hadoop.fs.CommonPathCapabilities;
import org.apache.hadoop.fs.CreateFlag;
import org.apache.hadoop.fs.FSDataInputStream;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.FileAlreadyExistsException;
import org.apache.hadoop.fs.FileContext;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.InvalidPathException;
import org.apache.hadoop.fs.LocatedFileStatus;
import org.apache.hadoop.fs.Options;
import org.apache.hadoop.fs.ParentNotDirectoryException;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.PathIsNotEmptyDirectoryException;
import org.apache.hadoop.fs.RemoteIterator;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.mapred.JobConf;
import org.apache.hadoop.mapred.TextInputFormat;

/** Uses the cairn scheme through Hadoop's interfaces only. The first argument selects the checks. */
public final class Contract {
    private static final URI ROOT = URI.create("cairn:///");
    private static final int RACERS = 6;
    private static final int RACES = 50;
    private static final String INTERRUPTED = "interrupted-";

    public static void main(String[] arguments) throws Exception {
        switch (arguments[0]) {
            case "calls" -> {
                FileSystem first = mount(arguments[1]);
                FileSystem second = mount(arguments[2]);
                badSettings(arguments[1], arguments[3]);
                streams(first, second);
                creation(first);
                names(first);
                renames(first);
                removal(first, arguments[1], arguments[3]);
                attributes(first);
                fileContext(first, settings(arguments[1]));
                races(new FileSystem[] {first, second});
            }
            case "entries" -> oddEntries(mount(arguments[1]));
            case "interrupts" -> interrupts(arguments[1]);
            case "specification" -> specification(arguments[1]);
            case "locations" -> locations(arguments[1]);
            case "durable" -> {
                for (int at = 1; at < arguments.length; at += 3) {
                    ProcessHandle client = ProcessHandle.of(Long.parseLong(arguments[at + 2])).orElseThrow();
                    FileSystem fs = mount(arguments[at + 1]);
                    if (arguments[at].startsWith(INTERRUPTED)) {
                        Thread.currentThread().interrupt();
                    }
                    lastCall(arguments[at], fs);
                    Thread.interrupted();
                    equal(true, client.destroyForcibly());
                }
            }
            default -> throw new IllegalArgumentException(arguments[0]);
        }
    }

    private static void badSettings(String mount, String local) {
        fails(IOException.class, "is not a directory on a Cairn mount", () -> mount(local));
        fails(IOException.class, "fs.cairn.mount", () -> mount(mount + "/missing"));
        fails(IOException.class, "three slashes", () -> FileSystem.get(URI.create("cairn://a/b"), settings(mount)));
        Configuration zero = settings(mount);
        zero.set("fs.cairn.block.size", "0");
        fails(IOException.class, "positive size", () -> FileSystem.newInstance(ROOT, zero));
    }

    private static void streams(FileSystem writer, FileSystem reader) throws IOException {
        // The data is larger than every buffer, and than the largest single read.
        byte[] data = new byte[(3 << 20) + 5];
        new Random(1).nextBytes(data);
        Path path = new Path("cairn:///streams/file");
        FSDataOutputStream out = writer.create(path);
        out.write(data[0]);
        out.hflush();
        equal(1L, reader.getFileStatus(path).getLen());
        out.write(data, 1, data.length - 11);
        equal(true, out.hasCapability("hsync"));
        out.close();
        out.close();
        fails(IOException.class, "closed", () -> out.write(1));
        try (FSDataOutputStream more = writer.append(path)) {
            equal(data.length - 10L, more.getPos());
            more.write(data, data.length - 10, 10);
        }
        try (FSDataInputStream in = reader.open(path)) {
            equal(data[0] & 0xff, in.read());
            byte[] all = new byte[data.length];
            in.readFully(0, all);
            equal(true, Arrays.equals(data, all));
            equal(1L, in.getPos());
            for (int at : new int[] {2 << 20, 7, data.length - 1}) {
                in.seek(at);
                equal(true, Arrays.equals(Arrays.copyOfRange(data, at, data.length), in.readAllBytes()));
            }
            equal(-1, in.read());
            fails(EOFException.class, "", () -> in.seek(-1));
            fails(EOFException.class, "", () -> in.readFully(1, all));
        }
        fails(FileNotFoundException.class, "is a directory", () -> reader.open(path.getParent()));
        fails(FileNotFoundException.class, "does not exist", () -> reader.open(new Path(path, "below")));
        fails(FileNotFoundException.class, "does not exist", () -> writer.append(new Path("/missing")));
    }

    private static void creation(FileSystem fs) throws IOException {
        Path path = write(fs, "/create/a/file", "old");
        fails(FileAlreadyExistsException.class, "exists", () -> fs.create(path, false));
        fails(FileAlreadyExistsException.class, "exists", () -> fs.create(path.getParent(), true));
        fails(FileAlreadyExistsException.class, "not a directory", () -> fs.mkdirs(path));
        fails(ParentNotDirectoryException.class, "", () -> fs.create(new Path(path, "x/y")));
        fails(FileNotFoundException.class, "", () -> fs.createFile(new Path("/create/b/file")).build());
        try (FSDataInputStream earlier = fs.open(path)) {
            write(fs, "/create/a/file", "n");
            equal("old", new String(earlier.readAllBytes(), UTF_8));
        }
        equal("n", read(fs, "/create/a/file"));
        equal(true, fs.mkdirs(path.getParent()));
    }

    private static void names(FileSystem fs) throws IOException {
        String name = "/names/gr\u00fcn e\u0301 100%41:?#";
        Path path = fs.makeQualified(write(fs, name, "text"));
        FileStatus[] listed = fs.listStatus(new Path("/names"));
        equal(1, listed.length);
        equal(path, listed[0].getPath());
        equal(4L, fs.getFileStatus(listed[0].getPath()).getLen());
        equal(path, fs.listStatus(path)[0].getPath());
        equal(1, fs.globStatus(new Path("cairn:///nam*")).length);
        fs.setWorkingDirectory(new Path("/create"));
        equal("n", read(fs, "a/file"));
        fails(FileNotFoundException.class, "", () -> fs.listStatus(new Path("/missing")));
        fails(InvalidPathException.class, "above the root", () -> fs.exists(new Path("cairn:///../outside")));
        fails(IllegalArgumentException.class, "Wrong FS", () -> fs.exists(new Path("file:///names")));
    }

    private static void renames(FileSystem fs) throws IOException {
        Path a = write(fs, "/rename/a", "a");
        Path b = write(fs, "/rename/b", "b");
        Path directory = write(fs, "/rename/directory/b", "inner").getParent();
        equal(false, fs.rename(a, b));
        equal(false, fs.rename(b, directory));
        equal(false, fs.rename(directory, a));
        equal(false, fs.rename(directory, new Path(directory, "below")));
        equal(false, fs.rename(a, new Path("/rename/missing/a")));
        equal(false, fs.rename(a, new Path(b, "a")));
        equal(false, fs.rename(new Path("/rename/missing"), new Path("/rename/c")));
        equal(false, fs.rename(new Path("/"), directory));
        equal(true, fs.rename(a, a));
        equal("a b inner", read(fs, "/rename/a") + " " + read(fs, "/rename/b") + " " + read(fs, "/rename/directory/b"));
        equal(true, fs.rename(a, directory));
        equal(true, fs.rename(directory, new Path("/rename/moved")));
        equal("a", read(fs, "/rename/moved/a"));
        equal(false, fs.exists(a) || fs.exists(directory));
    }

    private static void removal(FileSystem fs, String mount, String local) throws IOException {
        Path top = write(fs, "/delete/a/b/file", "x").getParent().getParent();
        java.nio.file.Path kept = Files.createDirectories(java.nio.file.Path.of(local, "kept"));
        Files.writeString(kept.resolve("file"), "kept");
        Files.createSymbolicLink(java.nio.file.Path.of(mount, "delete/a/link"), kept);
        // A local directory cannot promise an exclusive rename.
        Path outside = new Path(top, "link/file");
        fails(IOException.class, "Cannot rename atomically", () -> fs.rename(outside, outside.suffix("2")));
        fails(PathIsNotEmptyDirectoryException.class, "", () -> fs.delete(top, false));
        equal(false, fs.delete(new Path("/"), true));
        equal(true, fs.delete(top, true));
        equal(false, fs.delete(top, true));
        equal(true, fs.delete(top.getParent(), false));
        equal("kept", Files.readString(kept.resolve("file")));
    }

    private static void attributes(FileSystem fs) throws IOException {
        Path directory = new Path("/attributes");
        fs.mkdirs(directory, new FsPermission((short) 01700));
        equal("rwx-----T", fs.getFileStatus(directory).getPermission().toString());
        Path path = write(fs, "/attributes/file", "x");
        fs.setPermission(path, new FsPermission((short) 0660));
        fs.setOwner(path, "daemon", "bin");
        fs.setTimes(path, 1_000_123, 2_000_456);
        fs.setTimes(path, -1, 3_000_789);
        FileStatus status = fs.getFileStatus(path);
        equal("rw-rw---- daemon bin", status.getPermission() + " " + status.getOwner() + " " + status.getGroup());
        equal(List.of(1_000_123L, 3_000_789L), List.of(status.getModificationTime(), status.getAccessTime()));
        equal(128L << 20, status.getBlockSize());
        equal(false, fs.setReplication(path, (short) 2));
        equal(true, fs.getStatus().getRemaining() > 0);
    }

    private static void fileContext(FileSystem fs, Configuration settings) throws IOException {
        settings.set("fs.AbstractFileSystem.cairn.impl", "cairn.hadoop.CairnFs");
        FileContext context = FileContext.getFileContext(ROOT, settings);
        Path old = write(fs, "/context/old", "old");
        Path next = new Path("/context/next");
        try (FSDataOutputStream out = context.create(next, EnumSet.of(CreateFlag.CREATE))) {
            out.writeBytes("next");
        }
        fails(FileAlreadyExistsException.class, "exists", () -> context.rename(next, old));
        context.rename(next, old, Options.Rename.OVERWRITE);
        context.rename(old, next);
        equal("next", read(fs, "/context/next"));
    }

    /** Lists the directory that mod.rs has filled. The process has none of root's rights to files. */
    private static void oddEntries(FileSystem fs) throws IOException {
        TreeMap<String, String> found = new TreeMap<>();
        for (RemoteIterator<LocatedFileStatus> files = fs.listFiles(new Path("/odd"), true); files.hasNext(); ) {
            LocatedFileStatus file = files.next();
            equal(1, file.getBlockLocations().length);
            equal(file.getLen(), file.getBlockLocations()[0].getLength());
            // Spark sends paths to its workers in this form.
            Path sent = new Path(URI.create(new String(file.getPath().toUri().toString().getBytes(UTF_8), UTF_8)));
            try (FSDataInputStream in = fs.open(sent)) {
                equal(null, found.put(sent.getName(), new String(in.readAllBytes(), UTF_8)));
            } catch (AccessDeniedException denied) {
                found.put(sent.getName(), "denied on " + file.getBlockLocations()[0].getHosts()[0]);
            }
        }
        TreeMap<String, String> expected = new TreeMap<>();
        expected.put("caf\u00e9", "UTF-8");
        expected.put("caf\ufdd0E9", "Latin-1");
        expected.put("caf\ufdd0EF\ufdd0B7\ufdd090E9", "like an escape");
        expected.put("inner", "below a cut character");
        expected.put("outside", "local");
        expected.put("unreadable", "denied on localhost");
        expected.put("into-closed", "denied on localhost");
        equal(expected, found);

        RemoteIterator<LocatedFileStatus> entries = fs.listLocatedStatus(new Path("/odd"));
        int listed = fs.listStatus(new Path("/odd")).length;
        equal(true, fs.delete(new Path("/odd/unreadable"), false));
        for (; entries.hasNext(); entries.next()) {
            listed--;
        }
        equal(1, listed);
        equal(false, fs.exists(new Path("/odd/.loop")));
        for (String link : List.of(".loop", "into-closed", "below-a-file", "too-long", "dangling", "up")) {
            equal(true, fs.delete(new Path("/odd", link), true));
        }
        equal(true, fs.rename(new Path("/odd/caf\ufdd0E9"), new Path("/odd/th\ufdd0E9")));
        equal(false, fs.exists(new Path("/odd/\ufdd02E\ufdd02E")));
    }

    /** Every call does its job on an interrupted thread, and leaves the thread interrupted. */
    private static void interrupts(String mount) throws IOException {
        // Hadoop's own initialization may wait for a process.
        mount(mount);
        Thread.currentThread().interrupt();
        FileSystem fs = mount(mount);
        streams(fs, fs);
        creation(fs);
        renames(fs);
        attributes(fs);
        equal(true, fs.delete(new Path("/rename"), true));
        equal(true, Thread.interrupted());
    }

    /** The process has none of root's rights to files. */
    private static void specification(String mount) throws IOException {
        Configuration settings = settings(mount);
        settings.set("fs.AbstractFileSystem.cairn.impl", "cairn.hadoop.CairnFs");
        settings.set("fs.cairn.block.size", "1000");
        FileSystem fs = FileSystem.newInstance(ROOT, settings);
        FileContext context = FileContext.getFileContext(ROOT, settings);
        Path file = write(fs, "/d/file", "kept");
        equal(true, fs.hasPathCapability(file, CommonPathCapabilities.FS_APPEND));
        equal(true, context.hasPathCapability(file, CommonPathCapabilities.FS_PERMISSIONS));
        equal(false, fs.hasPathCapability(file, CommonPathCapabilities.FS_TRUNCATE));
        equal(1000L, fs.getServerDefaults(file).getBlockSize());
        equal(1000L, context.getServerDefaults(file).getBlockSize());
        context.create(new Path("/d/other"), EnumSet.of(CreateFlag.CREATE)).close();
        fails(FileNotFoundException.class, "does not exist", () -> fs.getStatus(new Path("/missing")));

        java.nio.file.Path root = java.nio.file.Path.of(mount);
        Files.createSymbolicLink(root.resolve("alias"), root.resolve("d"));
        for (Path same : List.of(file, new Path("/alias/file"))) {
            fails(FileAlreadyExistsException.class, "same", () -> context.rename(file, same, Options.Rename.OVERWRITE));
        }
        for (String link : List.of("d/link", "file")) {
            Files.createLink(root.resolve(link), root.resolve("d/file"));
            context.rename(new Path("/" + link), file, Options.Rename.OVERWRITE);
            equal(false, fs.exists(new Path("/" + link)));
        }
        fs.setPermission(file, new FsPermission((short) 0444));
        fails(AccessDeniedException.class, "file", () -> fs.create(file, true));
        equal("kept", read(fs, "/d/file"));
    }

    /** Threads on two mounts create one name, and rename their own files to another name. */
    private static void races(FileSystem[] mounts) throws Exception {
        ExecutorService threads = Executors.newFixedThreadPool(RACERS);
        CyclicBarrier start = new CyclicBarrier(RACERS);
        try {
            for (int race = 0; race < 2 * RACES; race++) {
                boolean renames = race % 2 == 0;
                String target = "/races/target" + race;
                List<Callable<Boolean>> racers = new ArrayList<>();
                for (int racer = 0; racer < RACERS; racer++) {
                    FileSystem fs = mounts[racer % 2];
                    String own = "/races/" + racer + "/" + race;
                    Path source = renames ? write(fs, own, own) : null;
                    racers.add(() -> {
                        start.await();
                        if (renames) {
                            boolean won = fs.rename(source, new Path(target));
                            equal(!won, fs.exists(source));
                            return won;
                        }
                        try (FSDataOutputStream out = fs.create(new Path(target), false)) {
                            out.writeBytes(own);
                            return true;
                        } catch (FileAlreadyExistsException lost) {
                            return false;
                        }
                    });
                }
                List<String> winners = new ArrayList<>();
                List<Future<Boolean>> outcomes = threads.invokeAll(racers);
                for (int racer = 0; racer < RACERS; racer++) {
                    if (outcomes.get(racer).get()) {
                        winners.add("/races/" + racer + "/" + race);
                    }
                }
                equal(List.of(read(mounts[0], target)), winners);
            }
        } finally {
            threads.shutdownNow();
        }
    }

    /** Prints the locations of a file with blocks and holes, first with addresses and then with host names. */
    private static void locations(String mount) throws IOException {
        try (RandomAccessFile file = new RandomAccessFile(mount + "/located", "rw")) {
            byte[] data = new byte[9 << 20];
            new Random(2).nextBytes(data);
            file.write(data);
            for (int piece = 0; piece < 300; piece++) {
                file.seek((10L + piece) << 20);
                file.write(data, piece, 100);
            }
            file.setLength(320L << 20);
            file.getFD().sync();
        }
        Path path = new Path("cairn:///located");
        for (boolean resolves : new boolean[] {false, true}) {
            Configuration settings = settings(mount);
            settings.setBoolean("fs.cairn.resolve.hosts", resolves);
            FileSystem fs = FileSystem.newInstance(ROOT, settings);
            for (BlockLocation at : fs.getFileBlockLocations(path, 0, Long.MAX_VALUE)) {
                String hosts = String.join(" ", new TreeSet<>(List.of(at.getHosts())));
                System.out.println(at.getOffset() + ".." + (at.getOffset() + at.getLength()) + " " + hosts);
            }
        }
        FileSystem fs = mount(mount);
        equal(1, fs.getFileBlockLocations(path, 5 << 20, 1).length);
        equal(0, fs.getFileBlockLocations(path, 320L << 20, 1).length);
        equal(0, fs.getFileBlockLocations(new Path("/"), 0, 1).length);
        fails(IllegalArgumentException.class, "negative", () -> fs.getFileBlockLocations(path, -1, 1));
        // Each of these splits ends in a hole.
        JobConf job = new JobConf(settings(mount));
        TextInputFormat.setInputPaths(job, path);
        TextInputFormat format = new TextInputFormat();
        format.configure(job);
        equal(3, format.getSplits(job, 1).length);
    }

    private static void lastCall(String call, FileSystem fs) throws IOException {
        // The client holds a delegation on a directory that it has made, so it would delay the changes in there.
        String directory = "/" + call + "/d";
        String text = "0123456789".repeat(10_000);
        switch (call.replace(INTERRUPTED, "")) {
            case "close" -> write(fs, directory + "/file", text);
            case "empty" -> write(fs, directory + "/file", "");
            case "hsync" -> {
                FSDataOutputStream out = fs.create(new Path(directory, "file"));
                out.writeBytes(text);
                out.hsync();
            }
            case "rename" -> equal(true, fs.rename(write(fs, directory + "/file", text), new Path(directory, "new")));
            case "delete" -> equal(true, fs.delete(write(fs, directory + "/file", text), false));
            case "mkdirs" -> fs.mkdirs(new Path(directory, "directory"));
            default -> throw new IllegalArgumentException(call);
        }
    }

    private static Configuration settings(String mount) {
        Configuration settings = new Configuration();
        settings.set("fs.cairn.mount", mount);
        return settings;
    }

    private static FileSystem mount(String mount) throws IOException {
        return FileSystem.newInstance(ROOT, settings(mount));
    }

    private static Path write(FileSystem fs, String name, String text) throws IOException {
        Path path = new Path(name);
        try (FSDataOutputStream out = fs.create(path)) {
            out.write(text.getBytes(UTF_8));
        }
        return path;
    }

    private static String read(FileSystem fs, String name) throws IOException {
        try (FSDataInputStream in = fs.open(new Path(name))) {
            return new String(in.readAllBytes(), UTF_8);
        }
    }

    private static void equal(Object expected, Object found) {
        if (!Objects.equals(expected, found)) {
            throw new AssertionError("expected " + expected + ", but found " + found);
        }
    }

    private interface Call {
        void run() throws Exception;
    }

    private static void fails(Class<? extends Exception> kind, String message, Call call) {
        try {
            call.run();
        } catch (Exception error) {
            if (kind.isInstance(error) && String.valueOf(error.getMessage()).contains(message)) {
                return;
            }
            throw new AssertionError("expected " + kind.getName() + " with \"" + message + "\"", error);
        }
        throw new AssertionError("expected " + kind.getName() + ", but the call succeeded");
    }
}
