import co.elastic.clients.elasticsearch.ElasticsearchClient;
import co.elastic.clients.elasticsearch._types.*;
import java.util.Map;
import org.springframework.data.elasticsearch.client.elc.ElasticsearchTemplate;

/** Tests the Java client of Elasticsearch 9 and Spring Data Elasticsearch. The argument is the server's URL. */
public class Session extends SpringData {
  public static void main(String[] arguments) {
    Session session = new Session();
    var client = ElasticsearchClient.of(options -> options.host(arguments[0]));
    session.runTyped(client);
    session.runSpringData(new ElasticsearchTemplate(client));
    session.runComposableTemplates(new ElasticsearchTemplate(client));
    session.exit();
  }

  void runTyped(ElasticsearchClient client) {
    var indices = client.indices();
    String name = "typed";
    run("info", () -> equal(true, client.info().version().number().startsWith("9.")));
    run("documents", () -> {
      indices.create(r -> r.index(name).aliases("current", a -> a).mappings(m -> m.properties("tag", p -> p.keyword(k -> k))));
      equal(Result.Created, client.index(r -> r.index(name).id("1").document(Map.of("tag", "a"))).result());
      equal(false, client.bulk(r -> r.index(name).refresh(Refresh.True)
          .operations(o -> o.index(i -> i.id("2").document(Map.of("tag", "b"))))).errors());
      equal(Map.of("tag", "a"), client.get(r -> r.index(name).id("1"), Map.class).source());
      var found = client.search(r -> r.index(name).aggregations("tags", a -> a.terms(t -> t.field("tag"))), Map.class);
      equal(2, found.aggregations().get("tags").sterms().buckets().array().size());
    });
    run("health", () -> equal(1, client.cluster().health(r -> r.index(name).level(Level.Shards)).activePrimaryShards()));
    run("nodes", () -> equal(client.cluster().health().numberOfNodes(), client.nodes().info().nodes().size()));
    run("maintenance", () -> {
      equal(0, indices.flush(r -> r.index(name)).shards().failed().intValue());
      equal(name, client.cat().aliases(r -> r.name("current")).aliases().get(0).index());
      equal(2L, indices.stats(r -> r.index(name)).all().primaries().docs().count());
    });
    run("close_and_open", () -> {
      equal(true, indices.close(r -> r.index(name)).indices().get(name).closed());
      equal(true, indices.open(r -> r.index(name)).shardsAcknowledged());
      indices.delete(r -> r.index(name));
    });
  }
}
