package cairn.hadoop;

import java.io.IOException;
import java.net.InetAddress;
import java.nio.file.FileSystemException;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.hadoop.fs.BlockLocation;

/** Reads block locations from the mount's attributes {@code user.cairn.locations.OFFSET}. */
final class Locations {
    /**
     * Hadoop's name for "anywhere", which Spark ignores. It stands for ranges without known chunk servers, because
     * {@code mapred.FileInputFormat} fails on a split that ends in a block without hosts.
     */
    private static final String[] ANYWHERE = {"localhost"};

    private final boolean resolvesNames;
    /** The host that is reported for each IP address. */
    private final Map<String, String> hosts = new ConcurrentHashMap<>();

    Locations(boolean resolvesNames) {
        this.resolvesNames = resolvesNames;
    }

    /** Returns consecutive ranges that begin at {@code from} and reach at least {@code to} or the end of the file. */
    BlockLocation[] of(Path file, long from, long to) throws IOException {
        List<BlockLocation> found = new ArrayList<>();
        long at = from;
        while (at < to) {
            String page;
            try {
                page = Mount.xattr(file, "cairn.locations." + at);
            } catch (NoSuchFileException removed) {
                throw removed;
            } catch (FileSystemException unreadable) {
                // Locations are only hints. If the file cannot be read either, the reader learns why.
                found.add(anywhere(at, to - at));
                break;
            }
            if (page.isEmpty()) {
                break;
            }
            for (String line : page.split("\n")) {
                if (at < to) {
                    BlockLocation location = parse(line.split(" "));
                    found.add(location);
                    at = location.getOffset() + location.getLength();
                }
            }
        }
        return found.toArray(new BlockLocation[0]);
    }

    /** Parses an offset, a length and the addresses of the servers. Each host is reported once. */
    private BlockLocation parse(String[] words) throws IOException {
        long offset = Long.parseLong(words[0]);
        long length = Long.parseLong(words[1]);
        Map<String, String> servers = new LinkedHashMap<>();
        for (int index = 2; index < words.length; index++) {
            servers.putIfAbsent(host(words[index].substring(0, words[index].lastIndexOf(':'))), words[index]);
        }
        if (servers.isEmpty()) {
            return anywhere(offset, length);
        }
        String[] names = servers.values().toArray(new String[0]);
        return new BlockLocation(names, servers.keySet().toArray(new String[0]), offset, length);
    }

    private static BlockLocation anywhere(long offset, long length) {
        return new BlockLocation(ANYWHERE.clone(), ANYWHERE.clone(), offset, length);
    }

    private String host(String address) throws IOException {
        if (!resolvesNames) {
            return address;
        }
        String host = hosts.get(address);
        if (host == null) {
            host = InetAddress.getByName(address).getCanonicalHostName();
            hosts.put(address, host);
        }
        return host;
    }
}
