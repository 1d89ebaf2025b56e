import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Paths;
import java.util.Map;
import java.util.Optional;
import java.util.TreeMap;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.GlobalConfiguration;
import org.apache.flink.core.fs.FileStatus;
import org.apache.flink.core.fs.FileSystem;
import org.apache.flink.core.fs.Path;
import org.apache.flink.core.plugin.PluginUtils;
import org.apache.flink.table.api.TableEnvironment;
import org.apache.flink.table.api.TableResult;

/** Runs a Flink SQL file in this process, starting from the latest checkpoint if there is one. */
public class Windows {
    public static void main(String[] arguments) throws Exception {
        Configuration settings = GlobalConfiguration.loadConfiguration();
        settings.setString("s3.endpoint", System.getenv("AWS_ENDPOINT_URL"));
        settings.setString("s3.endpoint.region", System.getenv("AWS_REGION"));
        FileSystem.initialize(settings, PluginUtils.createPluginManagerFromRootFolder(settings));

        Optional<Path> checkpoint = findLatestCheckpoint(new Path(settings.getString("execution.checkpointing.dir", "")));
        checkpoint.ifPresent(path -> settings.setString("execution.state-recovery.path", path.toString()));
        System.out.println(checkpoint.map(path -> "restoring " + path).orElse("starting without a checkpoint"));

        String script = Files.readString(Paths.get(arguments[0]));
        for (Map.Entry<String, String> variable : System.getenv().entrySet()) {
            script = script.replace("${" + variable.getKey() + "}", variable.getValue());
        }
        TableEnvironment tables = TableEnvironment.create(settings);
        TableResult result = null;
        for (String statement : script.split(";\n\n")) {
            result = tables.executeSql(statement);
        }
        System.out.println("the job is running; press Ctrl-C to stop it");
        result.await();
    }

    /**
     * Returns the complete checkpoint ROOT/JOB/chk-N with the highest N. A restored job continues the numbering.
     * On a Flink cluster, the high availability service records the latest checkpoint instead.
     */
    static Optional<Path> findLatestCheckpoint(Path root) throws IOException {
        FileSystem files = root.getFileSystem();
        TreeMap<Long, Path> checkpoints = new TreeMap<>();
        for (FileStatus job : files.exists(root) ? files.listStatus(root) : new FileStatus[0]) {
            for (FileStatus entry : files.listStatus(job.getPath())) {
                Path path = entry.getPath();
                if (path.getName().startsWith("chk-") && files.exists(new Path(path, "_metadata"))) {
                    checkpoints.put(Long.parseLong(path.getName().substring("chk-".length())), path);
                }
            }
        }
        return Optional.ofNullable(checkpoints.lastEntry()).map(Map.Entry::getValue);
    }
}
