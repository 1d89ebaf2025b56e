import java.util.List;
import java.util.Map;
import org.opensearch.action.admin.cluster.health.ClusterHealthRequest;
import org.opensearch.action.admin.cluster.settings.ClusterGetSettingsRequest;
import org.opensearch.action.admin.indices.alias.get.GetAliasesRequest;
import org.opensearch.action.admin.indices.delete.DeleteIndexRequest;
import org.opensearch.action.admin.indices.flush.FlushRequest;
import org.opensearch.action.admin.indices.forcemerge.ForceMergeRequest;
import org.opensearch.action.admin.indices.open.OpenIndexRequest;
import org.opensearch.action.bulk.BulkRequest;
import org.opensearch.action.get.GetRequest;
import org.opensearch.action.index.IndexRequest;
import org.opensearch.action.search.MultiSearchRequest;
import org.opensearch.action.search.SearchRequest;
import org.opensearch.action.support.WriteRequest.RefreshPolicy;
import org.opensearch.client.*;
import org.opensearch.client.indices.*;
import org.opensearch.client.json.jackson.JacksonJsonpMapper;
import org.opensearch.client.opensearch.OpenSearchClient;
import org.opensearch.client.opensearch._types.*;
import org.opensearch.client.transport.httpclient5.ApacheHttpClient5TransportBuilder;
import org.opensearch.data.client.orhlc.OpenSearchRestTemplate;
import org.opensearch.index.query.QueryBuilders;
import org.opensearch.index.reindex.DeleteByQueryRequest;
import org.opensearch.index.reindex.UpdateByQueryRequest;
import org.opensearch.search.aggregations.AggregationBuilders;
import org.opensearch.search.aggregations.bucket.histogram.*;
import org.opensearch.search.aggregations.bucket.terms.Terms;
import org.opensearch.search.aggregations.metrics.*;
import org.opensearch.search.builder.SearchSourceBuilder;

/** Tests opensearch-java, the high-level REST client and Spring Data OpenSearch. The argument is the server's URL. */
public class Session extends SpringData {
  static final RequestOptions OPTIONS = RequestOptions.DEFAULT;

  public static void main(String[] arguments) throws Exception {
    Session session = new Session();
    var host = org.apache.hc.core5.http.HttpHost.create(arguments[0]);
    session.runTyped(new OpenSearchClient(ApacheHttpClient5TransportBuilder.builder(host).setMapper(new JacksonJsonpMapper()).build()));
    var client = new RestHighLevelClient(RestClient.builder(org.apache.http.HttpHost.create(arguments[0])));
    session.runHighLevel(client);
    session.runSpringData(new OpenSearchRestTemplate(client));
    session.exit();
  }

  void runTyped(OpenSearchClient client) {
    var indices = client.indices();
    String name = "typed-000001";
    run("info", () -> equal("opensearch", client.info().version().distribution()));
    run("documents", () -> {
      indices.create(r -> r.index(name).aliases("typed", a -> a.isWriteIndex(true)).settings(s -> s.numberOfReplicas(0))
          .mappings(m -> m.properties("tag", p -> p.keyword(k -> k))));
      equal(Result.Created, client.index(r -> r.index("typed").id("1").document(Map.of("tag", "a"))).result());
      equal(false, client.bulk(r -> r.index(name).refresh(Refresh.True)
          .operations(o -> o.index(i -> i.id("2").document(Map.of("tag", "b"))))).errors());
      equal(Map.of("tag", "a"), client.get(r -> r.index(name).id("1"), Map.class).source());
      var found = client.search(r -> r.index(name).aggregations("tags", a -> a.terms(t -> t.field("tag"))), Map.class);
      equal(2, found.aggregations().get("tags").sterms().buckets().array().size());
    });
    run("health", () -> {
      var health = client.cluster().health(r -> r.index(name).waitForStatus(HealthStatus.Green));
      equal(1, health.activePrimaryShards());
      equal(health.numberOfNodes(), client.nodes().info().nodes().size());
    });
    run("maintenance", () -> {
      equal(0, indices.flush(r -> r.index(name)).shards().failed());
      equal(0, indices.forcemerge(r -> r.index(name).maxNumSegments(1L)).shards().failed());
      equal(2L, indices.stats(r -> r.index(name)).all().primaries().docs().count());
      equal(1, client.searchShards(r -> r.index(name)).shards().size());
      equal(name, client.cat().aliases(r -> r.name("typed")).valueBody().get(0).index());
      equal("2", client.cat().indices(r -> r.index(name)).valueBody().get(0).docsCount());
      equal(1, indices.getSettings(r -> r.index(name).includeDefaults(true)).get(name).settings().index().numberOfShards());
      equal("tag", indices.getFieldMapping(r -> r.index(name).fields("t*")).get(name).mappings().get("tag").fullName());
    });
    run("close_and_open", () -> {
      equal(true, indices.close(r -> r.index(name)).indices().get(name).closed());
      equal(true, indices.open(r -> r.index(name)).shardsAcknowledged());
    });
    run("rollover", () -> {
      equal("typed-000002", indices.rollover(r -> r.alias("typed").conditions(c -> c.maxDocs(2L))).newIndex());
      indices.updateAliases(r -> r.actions(a -> a.removeIndex(i -> i.index(name))));
      equal(List.of("typed-000002"), List.copyOf(indices.get(r -> r.index("typed*")).result().keySet()));
      indices.delete(r -> r.index("typed-000002"));
    });
  }

  void runHighLevel(RestHighLevelClient client) {
    var indices = client.indices();
    String name = "high-level";
    run("high_level_cluster", () -> {
      equal(false, client.info(OPTIONS).getVersion().isSnapshot());
      equal(false, client.cluster().health(new ClusterHealthRequest().waitForYellowStatus(), OPTIONS).isTimedOut());
      var settings = client.cluster().getSettings(new ClusterGetSettingsRequest().includeDefaults(true), OPTIONS);
      equal("65535", settings.getSetting("search.max_buckets"));
    });
    run("high_level_documents", () -> {
      indices.create(new CreateIndexRequest(name).settings(Map.of("number_of_replicas", 0)), OPTIONS);
      BulkRequest bulk = new BulkRequest(name).setRefreshPolicy(RefreshPolicy.IMMEDIATE);
      for (int year = 1; year <= 3; year++) {
        bulk.add(new IndexRequest().id("" + year).source(Map.of("title", "dune " + year, "year", year, "day", "2024-01-0" + year)));
      }
      equal(false, client.bulk(bulk, OPTIONS).hasFailures());
      equal(2, client.get(new GetRequest(name, "2"), OPTIONS).getSource().get("year"));
    });
    run("high_level_queries", () -> {
      var query = QueryBuilders.boolQuery().must(QueryBuilders.matchQuery("title", "dune"))
          .must(QueryBuilders.multiMatchQuery("dune", "title")).must(QueryBuilders.simpleQueryStringQuery("dune"))
          .should(QueryBuilders.fuzzyQuery("title", "dine")).should(QueryBuilders.wildcardQuery("title", "d*"))
          .filter(QueryBuilders.rangeQuery("year").gte(2)).mustNot(QueryBuilders.termsQuery("year", List.of(3)));
      var request = new SearchRequest(name).source(new SearchSourceBuilder().query(query).sort("year").sort("_score"));
      equal("2", client.search(request, OPTIONS).getHits().getAt(0).getId());
      equal(1, client.msearch(new MultiSearchRequest().add(request), OPTIONS).getResponses()[0].getResponse().getHits().getHits().length);
    });
    run("high_level_aggregations", () -> {
      var source = new SearchSourceBuilder().aggregation(AggregationBuilders.terms("years").field("year"))
          .aggregation(AggregationBuilders.dateHistogram("days").field("day").calendarInterval(DateHistogramInterval.DAY))
          .aggregation(AggregationBuilders.percentiles("median").field("year").percentiles(50))
          .aggregation(AggregationBuilders.topHits("top").size(1));
      var found = client.search(new SearchRequest(name).source(source), OPTIONS).getAggregations();
      equal(3, found.<Terms>get("years").getBuckets().size());
      equal(3, found.<Histogram>get("days").getBuckets().size());
      equal(2.0, found.<Percentiles>get("median").percentile(50));
      equal(1, found.<TopHits>get("top").getHits().getHits().length);
    });
    run("high_level_by_query", () -> {
      equal(3L, client.updateByQuery(new UpdateByQueryRequest(name).setRefresh(true), OPTIONS).getUpdated());
      equal(1L, client.deleteByQuery(new DeleteByQueryRequest(name).setQuery(QueryBuilders.termQuery("year", 1)), OPTIONS).getDeleted());
    });
    run("high_level_indexes", () -> {
      equal(0, indices.flush(new FlushRequest(name), OPTIONS).getFailedShards());
      equal(0, indices.forcemerge(new ForceMergeRequest(name), OPTIONS).getFailedShards());
      equal("1", indices.get(new GetIndexRequest(name), OPTIONS).getSetting(name, "index.number_of_shards"));
      equal(false, indices.existsAlias(new GetAliasesRequest("missing"), OPTIONS));
      equal(true, indices.close(new CloseIndexRequest(name), OPTIONS).isShardsAcknowledged());
      equal(true, indices.open(new OpenIndexRequest(name), OPTIONS).isShardsAcknowledged());
      indices.delete(new DeleteIndexRequest(name), OPTIONS);
      equal(false, indices.exists(new GetIndexRequest(name), OPTIONS));
    });
  }
}
