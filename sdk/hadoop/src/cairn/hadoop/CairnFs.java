package cairn.hadoop;

import java.io.IOException;
import java.net.URI;
import java.net.URISyntaxException;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.DelegateToFileSystem;
import org.apache.hadoop.fs.Options;
import org.apache.hadoop.fs.Path;

/** The cairn scheme for Hadoop's FileContext API, which finds it through {@code fs.AbstractFileSystem.cairn.impl}. */
public final class CairnFs extends DelegateToFileSystem {
    CairnFs(URI uri, Configuration configuration) throws IOException, URISyntaxException {
        super(uri, new CairnFileSystem(), configuration, CairnFileSystem.SCHEME, false);
    }

    /** Renames in one step. The inherited method would delete the target first. */
    @Override
    public void renameInternal(Path source, Path target, boolean overwrite) throws IOException {
        ((CairnFileSystem) fsImpl).rename(source, target, overwrite ? Options.Rename.OVERWRITE : Options.Rename.NONE);
    }
}
