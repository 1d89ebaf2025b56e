import io.awspring.cloud.ses.SimpleEmailServiceMailSender;
import io.awspring.cloud.sns.annotation.endpoint.NotificationMessageMapping;
import io.awspring.cloud.sns.annotation.endpoint.NotificationSubscriptionMapping;
import io.awspring.cloud.sns.annotation.handlers.NotificationMessage;
import io.awspring.cloud.sns.annotation.handlers.NotificationSubject;
import io.awspring.cloud.sns.core.SnsNotification;
import io.awspring.cloud.sns.core.SnsOperations;
import io.awspring.cloud.sns.core.SnsTemplate;
import io.awspring.cloud.sns.core.batch.BatchResult;
import io.awspring.cloud.sns.core.batch.SnsBatchOperations;
import io.awspring.cloud.sns.handlers.NotificationStatus;
import io.awspring.cloud.sns.sms.SmsMessageAttributes;
import io.awspring.cloud.sns.sms.SmsType;
import io.awspring.cloud.sns.sms.SnsSmsOperations;
import io.awspring.cloud.sqs.annotation.SnsNotificationMessage;
import io.awspring.cloud.sqs.annotation.SnsNotificationSubject;
import io.awspring.cloud.sqs.annotation.SqsListener;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.stream.IntStream;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.core.env.Environment;
import org.springframework.core.io.ByteArrayResource;
import org.springframework.mail.SimpleMailMessage;
import org.springframework.mail.javamail.JavaMailSender;
import org.springframework.mail.javamail.MimeMessageHelper;
import org.springframework.messaging.handler.annotation.Header;
import org.springframework.stereotype.Controller;
import org.springframework.web.bind.annotation.RequestMapping;
import software.amazon.awssdk.services.ses.SesClient;
import software.amazon.awssdk.services.sns.SnsClient;
import tools.jackson.databind.json.JsonMapper;

/**
 * A Spring Boot application that uses SNS, SQS and SES through Spring Cloud AWS. It finds the cluster through the
 * variables of `orrery env`. Prints a JSON object that maps each check to "ok" or an error.
 */
@EnableAutoConfiguration
@Controller
@RequestMapping("/orders")
public class Session {
  public record Order(int id, String item) {}

  interface Check {
    void run() throws Exception;
  }

  static final String TEXT = "Grüße <&> \"😀\"";
  static final Order ORDER = new Order(7, TEXT);
  static final long WAIT_S = 60;

  @Autowired SnsClient sns;
  @Autowired SesClient ses;
  @Autowired SnsTemplate template;
  @Autowired SnsOperations operations;
  @Autowired SnsBatchOperations batches;
  @Autowired SnsSmsOperations sms;
  @Autowired JavaMailSender mail;
  @Autowired Environment environment;

  /** The arguments of the listeners' calls, by the name of their queue or HTTP mapping. */
  final Map<String, BlockingQueue<Object>> received = new ConcurrentHashMap<>();

  public static void main(String[] arguments) {
    Session session = SpringApplication.run(Session.class, arguments).getBean(Session.class);
    Map<String, Check> checks = Map.of(
        "envelope", session::envelope, "headers", session::headers, "fifo", session::fifo, "batch", session::batch,
        "http", session::http, "sms", session::sms, "mail_sender", session::mailSender, "java_mail_sender", session::javaMailSender);
    Map<String, String> results = new LinkedHashMap<>();
    checks.forEach((name, check) -> {
      try {
        check.run();
        results.put(name, "ok");
      } catch (Exception | AssertionError error) {
        results.put(name, error.toString());
      }
    });
    System.out.println(new JsonMapper().writeValueAsString(results));
    Runtime.getRuntime().halt(0); // A graceful stop would wait for the listeners' long polls.
  }

  @SqsListener("envelope")
  void onEnvelope(@SnsNotificationMessage Order order, @SnsNotificationSubject String subject) {
    calls("envelope").add(List.of(order, subject));
  }

  void envelope() throws Exception {
    template.convertAndSend("envelope", "This message creates the topic, and has no subscriber.");
    assertEquals(true, operations.topicExists(arn("sns", "envelope")));
    assertEquals(false, operations.topicExists(arn("sns", "missing")));
    sns.subscribe(request -> request.topicArn(arn("sns", "envelope")).protocol("sqs").endpoint(arn("sqs", "envelope")));
    template.sendNotification("envelope", ORDER, "Paid");
    assertEquals(List.of(List.of(ORDER, "Paid")), take("envelope", 1));
  }

  @SqsListener("headers")
  void onHeaders(Order order, @Header("kind") String kind, @Header("count") int count) {
    calls("headers").add(List.of(order, kind, count));
  }

  void headers() throws Exception {
    String filter = "{\"kind\": [\"book\"], \"count\": [{\"numeric\": [\">\", 2]}]}";
    subscribe("headers", Map.of("RawMessageDelivery", "true", "FilterPolicy", filter));
    template.convertAndSend("headers", ORDER, Map.of("kind", "pen", "count", 3));
    template.convertAndSend("headers", ORDER, Map.of("kind", "book", "count", 2));
    operations.sendNotification("headers", SnsNotification.builder(ORDER).header("kind", "book").header("count", 3).build());
    assertEquals(List.of(List.of(ORDER, "book", 3)), take("headers", 1));
  }

  @SqsListener("ordered.fifo")
  void onOrdered(@SnsNotificationMessage String text) {
    calls("ordered.fifo").add(text);
  }

  void fifo() throws Exception {
    subscribe("ordered.fifo", Map.of());
    for (String text : List.of("a", "b", "a", "c")) {
      operations.sendNotification("ordered.fifo", SnsNotification.builder(text).groupId("g").deduplicationId(text).build());
    }
    assertEquals(List.of("a", "b", "c"), take("ordered.fifo", 3));
  }

  @SqsListener("batch")
  void onBatch(@SnsNotificationMessage List<Order> orders) {
    calls("batch").addAll(orders);
  }

  void batch() throws Exception {
    subscribe("batch", Map.of());
    List<Order> orders = IntStream.range(0, 25).mapToObj(id -> new Order(id, TEXT)).toList();
    BatchResult result = batches.convertAndSend("batch", orders);
    assertEquals(List.of(orders.size(), 0), List.of(result.results().size(), result.errors().size()));
    assertEquals(new HashSet<>(orders), new HashSet<>(take("batch", orders.size())));
  }

  @NotificationSubscriptionMapping
  void onSubscription(NotificationStatus status) {
    status.confirmSubscription();
    calls("subscription").add("confirmed");
  }

  @NotificationMessageMapping
  void onNotification(@NotificationMessage Order order, @NotificationSubject String subject) {
    calls("notification").add(List.of(order, subject));
  }

  void http() throws Exception {
    String topic = sns.createTopic(request -> request.name("http")).topicArn();
    String url = "http://127.0.0.1:" + environment.getProperty("local.server.port") + "/orders";
    sns.subscribe(request -> request.topicArn(topic).protocol("http").endpoint(url));
    take("subscription", 1);
    template.sendNotification("http", ORDER, "Shipped");
    assertEquals(List.of(List.of(ORDER, "Shipped")), take("notification", 1));
  }

  // The test reads the results of the next checks from the inbox.

  void sms() {
    sms.send("+15555550100", TEXT, SmsMessageAttributes.builder().smsType(SmsType.TRANSACTIONAL).senderID("Shop").maxPrice("0.50").build());
  }

  /** Uses the MailSender that is configured if Jakarta Mail is absent. */
  void mailSender() {
    SimpleMailMessage message = new SimpleMailMessage();
    message.setFrom("shop@example.test");
    message.setTo("simple@example.test");
    message.setSubject("Grüße");
    message.setText(TEXT);
    new SimpleEmailServiceMailSender(ses).send(message);
  }

  void javaMailSender() {
    mail.send(message -> {
      MimeMessageHelper helper = new MimeMessageHelper(message, true, "UTF-8");
      helper.setFrom("shop@example.test");
      helper.setTo("mime@example.test");
      helper.setSubject("Grüße");
      helper.setText(TEXT, "<p>Hi</p>");
      helper.addAttachment("order.bin", new ByteArrayResource(new byte[] {0, -1, 2}));
    });
  }

  /** Creates a topic, and subscribes the queue of the same name, which its listener has created. */
  void subscribe(String name, Map<String, String> attributes) {
    Map<String, String> fifo = name.endsWith(".fifo") ? Map.of("FifoTopic", "true") : Map.of();
    String topic = sns.createTopic(request -> request.name(name).attributes(fifo)).topicArn();
    sns.subscribe(request -> request.topicArn(topic).protocol("sqs").endpoint(arn("sqs", name)).attributes(attributes));
  }

  static String arn(String service, String name) {
    return "arn:aws:" + service + ":us-east-1:000000000000:" + name;
  }

  BlockingQueue<Object> calls(String name) {
    return received.computeIfAbsent(name, key -> new LinkedBlockingQueue<>());
  }

  List<Object> take(String name, int count) throws InterruptedException {
    List<Object> taken = new ArrayList<>();
    while (taken.size() < count) {
      Object call = calls(name).poll(WAIT_S, TimeUnit.SECONDS);
      if (call == null) {
        throw new AssertionError(name + " received only " + taken);
      }
      taken.add(call);
    }
    return taken;
  }

  static void assertEquals(Object expected, Object actual) {
    if (!expected.equals(actual)) {
      throw new AssertionError("expected " + expected + ", got " + actual);
    }
  }
}
