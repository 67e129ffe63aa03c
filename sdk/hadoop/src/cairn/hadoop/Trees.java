package cairn.hadoop;

import java.io.IOException;
import java.nio.file.FileVisitResult;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.nio.file.SimpleFileVisitor;
import java.nio.file.attribute.BasicFileAttributes;
import java.nio.file.attribute.FileAttribute;
import java.nio.file.attribute.PosixFilePermissions;
import java.util.Map;
import org.apache.hadoop.fs.FileAlreadyExistsException;
import org.apache.hadoop.fs.ParentNotDirectoryException;
import org.apache.hadoop.fs.permission.FsPermission;

/** Creates and removes directory trees, while other clients may be doing the same. */
final class Trees {
    private Trees() {}

    /** Returns the mode for creating a file or a directory. The process's umask or a default ACL still applies. */
    static FileAttribute<?> mode(FsPermission permission) {
        String bits = permission.getUserAction().SYMBOL
                + permission.getGroupAction().SYMBOL
                + permission.getOtherAction().SYMBOL;
        return PosixFilePermissions.asFileAttribute(PosixFilePermissions.fromString(bits));
    }

    /** Creates the missing directories above a path. */
    static void createParents(Path local, FsPermission permission) throws IOException {
        try {
            createDirectory(local.getParent(), permission, permission);
        } catch (FileAlreadyExistsException file) {
            throw new ParentNotDirectoryException(file.getMessage());
        }
    }

    /** Creates a directory and its parents. Returns false if the directory exists. */
    static boolean createDirectory(Path local, FsPermission permission, FsPermission ofParents) throws IOException {
        Map<String, Object> found = Mount.stat(local);
        if (found == null) {
            createParents(local, ofParents);
            try {
                Files.createDirectory(local, mode(permission));
                return true;
            } catch (java.nio.file.FileAlreadyExistsException lostRace) {
                found = Mount.stat(local);
            }
        }
        if (!Mount.isDirectory(found)) {
            throw new FileAlreadyExistsException(local + " exists and is not a directory");
        }
        return false;
    }

    /** Removes a directory with its contents. Symbolic links are removed, not followed. */
    static void remove(Path top) throws IOException {
        Files.walkFileTree(top, new SimpleFileVisitor<Path>() {
            @Override
            public FileVisitResult visitFile(Path file, BasicFileAttributes attributes) throws IOException {
                Files.deleteIfExists(file);
                return FileVisitResult.CONTINUE;
            }

            @Override
            public FileVisitResult visitFileFailed(Path file, IOException error) throws IOException {
                if (error instanceof NoSuchFileException) {
                    return FileVisitResult.CONTINUE;
                }
                throw error;
            }

            @Override
            public FileVisitResult postVisitDirectory(Path directory, IOException error) throws IOException {
                if (error != null) {
                    return visitFileFailed(directory, error);
                }
                Files.deleteIfExists(directory);
                return FileVisitResult.CONTINUE;
            }
        });
    }
}
