package cairn.hadoop;

import java.io.IOException;
import java.nio.file.AccessDeniedException;
import java.nio.file.FileAlreadyExistsException;
import java.nio.file.FileSystemException;
import java.nio.file.Files;
import java.nio.file.LinkOption;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;

/**
 * A rename that fails if its target exists, as one atomic operation of the cluster.
 *
 * <p>Java cannot pass RENAME_NOREPLACE to the kernel. Instead, a mount adds that flag to the renames of every thread
 * that has read the attribute {@code user.cairn.noreplace}. The setting lasts as long as the thread, so these renames
 * run on the threads of {@link Uninterrupted}, which do no other renames.
 */
final class ExclusiveRename {
    private ExclusiveRename() {}

    /** Returns false if the target exists. An interrupt does not end the wait, so the outcome is always known. */
    static boolean rename(Path source, Path target) throws IOException {
        try {
            Uninterrupted.run(() -> {
                // The request is repeated for each rename, because the mount may be another one or may have restarted.
                forbidReplacing(target.getParent());
                Files.move(source, target, StandardCopyOption.ATOMIC_MOVE);
            });
            return true;
        } catch (FileAlreadyExistsException exists) {
            return false;
        } catch (IOException failure) {
            // The kernel rejects a rename between a file and a directory before the mount sees it.
            if (hasOtherType(source, target)) {
                return false;
            }
            throw failure;
        }
    }

    private static boolean hasOtherType(Path source, Path target) {
        LinkOption itself = LinkOption.NOFOLLOW_LINKS;
        return Files.exists(source, itself)
                && Files.exists(target, itself)
                && Files.isDirectory(source, itself) != Files.isDirectory(target, itself);
    }

    private static void forbidReplacing(Path directory) throws IOException {
        try {
            Mount.xattr(directory, "cairn.noreplace");
        } catch (NoSuchFileException | AccessDeniedException ordinary) {
            throw ordinary;
        } catch (FileSystemException error) {
            throw new IOException("Cannot rename atomically into " + directory + ": " + error.getReason()
                    + ". The directory must be on a working Cairn mount that is as new as this jar, and cairn-mount"
                    + " must run in the PID namespace of this process or in one above it.", error);
        }
    }
}
