import java.util.Objects;
import java.util.StringJoiner;

/** Runs named checks, and prints their results as a JSON object. */
public class Checks {
  interface Check {
    void run() throws Exception;
  }

  private final StringJoiner results = new StringJoiner(",", "{", "}");

  void run(String name, Check check) {
    String result = "ok";
    try {
      check.run();
    } catch (Exception | AssertionError error) {
      result = (error + " / " + error.getCause()).replaceAll("[^ -~]|[\"\\\\]", "?");
    }
    results.add("\"" + name + "\":\"" + result + "\"");
  }

  void exit() {
    System.out.println(results);
    System.exit(0);
  }

  static void equal(Object expected, Object actual) {
    if (!Objects.equals(expected, actual)) {
      throw new AssertionError("expected " + expected + " but found " + actual);
    }
  }
}
