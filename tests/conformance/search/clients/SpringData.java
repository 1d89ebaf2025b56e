import java.time.LocalDate;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.springframework.data.annotation.Id;
import org.springframework.data.domain.*;
import org.springframework.data.elasticsearch.annotations.*;
import org.springframework.data.elasticsearch.core.*;
import org.springframework.data.elasticsearch.core.index.*;
import org.springframework.data.elasticsearch.core.mapping.IndexCoordinates;
import org.springframework.data.elasticsearch.core.query.Criteria;
import org.springframework.data.elasticsearch.core.query.CriteriaQuery;
import org.springframework.data.elasticsearch.core.query.UpdateQuery;
import org.springframework.data.elasticsearch.repository.ElasticsearchRepository;
import org.springframework.data.elasticsearch.repository.support.ElasticsearchRepositoryFactory;

/** The checks that Spring Data OpenSearch and Spring Data Elasticsearch share. */
public class SpringData extends Checks {
  @Document(indexName = "spring-books")
  public record Book(
      @Id String id,
      @MultiField(mainField = @Field(type = FieldType.Text), otherFields = @InnerField(suffix = "raw", type = FieldType.Keyword))
          String title,
      @Field(type = FieldType.Keyword) String author,
      @Field(type = FieldType.Integer) int year,
      @Field(type = FieldType.Date, format = DateFormat.date) LocalDate added) {}

  public interface Books extends ElasticsearchRepository<Book, String> {
    List<Book> findByTitle(String title);

    List<Book> findByAuthorAndYearBetweenOrderByYearDesc(String author, int from, int to);

    List<Book> findByTitleContaining(String part);

    List<Book> findByAuthorIn(List<String> authors);

    Page<Book> findByAuthor(String author, Pageable page);

    Stream<Book> streamByYearGreaterThan(int year);

    long countByAuthor(String author);

    long deleteByAuthor(String author);

    @Highlight(fields = @HighlightField(name = "title"))
    @Query("{\"match\": {\"title\": \"?0\"}}")
    SearchHits<Book> search(String text);
  }

  static final int COUNT = 1200;
  static final LocalDate DAY = LocalDate.of(2024, 1, 15);
  Books books;

  static List<String> ids(Iterable<Book> found) {
    return java.util.stream.StreamSupport.stream(found.spliterator(), false).map(Book::id).toList();
  }

  void runSpringData(ElasticsearchOperations operations) {
    IndexOperations index = operations.indexOps(Book.class);
    run("spring_save", () -> {
      books = new ElasticsearchRepositoryFactory(operations).getRepository(Books.class);
      books.saveAll(IntStream.range(0, COUNT).mapToObj(n -> new Book("" + n, "volume " + n, "a" + n % 3, n, DAY)).toList());
      Book dune = books.save(new Book("dune", "Dune Messiah", "Herbert", 1969, DAY));
      equal(dune, books.findById("dune").get());
      equal(List.of("1", "2"), ids(books.findAllById(List.of("1", "missing", "2"))));
      equal(false, books.existsById("missing"));
    });
    run("spring_count_and_find_all", () -> {
      equal(COUNT + 1L, books.count());
      equal(COUNT + 1, ids(books.findAll()).size());
      equal(400L, books.countByAuthor("a1"));
    });
    run("spring_derived_queries", () -> {
      equal(List.of("dune"), ids(books.findByTitle("dune")));
      equal(List.of("dune"), ids(books.findByTitleContaining("essia")));
      equal(List.of("dune"), ids(books.findByAuthorIn(List.of("Herbert", "nobody"))));
      equal(List.of("7", "4"), ids(books.findByAuthorAndYearBetweenOrderByYearDesc("a1", 2, 9)));
      equal(List.of("<em>Dune</em> Messiah"), books.search("dune").getSearchHit(0).getHighlightField("title"));
      equal(COUNT + 1L, operations.count(new CriteriaQuery(new Criteria("added").greaterThanEqual(DAY)), Book.class));
    });
    run("spring_paging_and_scroll", () -> {
      Page<Book> page = books.findByAuthor("a0", PageRequest.of(1, 2, Sort.by("year")));
      equal(List.of("6", "9"), ids(page));
      equal(200, page.getTotalPages());
      try (Stream<Book> stream = books.streamByYearGreaterThan(99)) {
        equal(COUNT - 99L, stream.map(Book::id).distinct().count());
      }
    });
    run("spring_update", () -> {
      var change = org.springframework.data.elasticsearch.core.document.Document.from(Map.of("year", 1970));
      operations.update(UpdateQuery.builder("dune").withDocument(change).build(), index.getIndexCoordinates());
      equal(1970, books.findById("dune").get().year());
    });
    run("spring_index_information", () -> {
      equal(true, ((Map<?, ?>) index.getMapping().get("properties")).containsKey("added"));
      equal("1", index.getSettings(true).flatten().get("index.number_of_shards").toString());
      equal("spring-books", index.getInformation().get(0).getName());
      equal("green", operations.cluster().health().getStatus().toLowerCase());
    });
    run("spring_aliases", () -> {
      var parameters = AliasActionParameters.builder().withIndices("spring-books").withAliases("spring-herbert")
          .withFilterQuery(new CriteriaQuery(new Criteria("author").is("Herbert")), Book.class).build();
      index.alias(new AliasActions(new AliasAction.Add(parameters)));
      equal(Set.of("spring-books"), index.getAliases("spring-herbert").keySet());
      equal(1L, operations.count(operations.matchAllQuery(), IndexCoordinates.of("spring-herbert")));
    });
    run("spring_legacy_templates", () -> {
      index.putTemplate(PutTemplateRequest.builder("spring-legacy", "spring-old-*")
          .withSettings(index.createSettings()).withMappings(index.createMapping()).withOrder(2).build());
      equal(2, index.getTemplate("spring-legacy").getOrder());
      index.deleteTemplate("spring-legacy");
      equal(false, index.existsTemplate("spring-legacy"));
    });
    run("spring_delete", () -> {
      equal(400L, books.deleteByAuthor("a2"));
      books.deleteById("dune");
      books.deleteAllById(List.of("0", "1"));
      equal(798L, books.count());
      books.deleteAll();
      equal(0L, books.count());
    });
    run("spring_delete_index", () -> equal(true, index.delete()));
  }

  /** Spring Data OpenSearch does not implement these templates for the high-level client. */
  void runComposableTemplates(ElasticsearchOperations operations) {
    IndexOperations index = operations.indexOps(Book.class);
    run("spring_composable_templates", () -> {
      var data = ComponentTemplateRequestData.builder().withMapping(index.createMapping()).build();
      index.putComponentTemplate(PutComponentTemplateRequest.builder().withName("spring-fields").withTemplateData(data).build());
      index.putIndexTemplate(PutIndexTemplateRequest.builder().withName("spring-logs").withIndexPatterns("spring-logs-*")
          .withComposedOf(List.of("spring-fields")).build());
      equal(true, index.existsIndexTemplate("spring-logs"));
      IndexOperations logs = operations.indexOps(IndexCoordinates.of("spring-logs-1"));
      logs.create();
      equal(true, ((Map<?, ?>) logs.getMapping().get("properties")).containsKey("added"));
      logs.delete();
      index.deleteIndexTemplate("spring-logs");
      index.deleteComponentTemplate(new DeleteComponentTemplateRequest("spring-fields"));
    });
  }
}
