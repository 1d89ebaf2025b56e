package shop;

import static org.awaitility.Awaitility.await;
import static org.junit.jupiter.api.Assertions.assertEquals;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.RepeatedTest;
import org.junit.jupiter.api.RepetitionInfo;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.data.redis.core.StringRedisTemplate;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.kafka.core.KafkaTemplate;

class ShopTest extends IntegrationTest {
    @Autowired JdbcTemplate database;
    @Autowired StringRedisTemplate redis;
    @Autowired KafkaTemplate<String, String> kafka;

    @RepeatedTest(3)
    void storesOnlyItsOwnOrder(RepetitionInfo repetition) throws Exception {
        var item = "item " + repetition.getCurrentRepetition();
        kafka.send("orders", item).get();
        await().atMost(Duration.ofSeconds(60)).until(() -> redis.hasKey("orders"));
        assertEquals("1", redis.opsForValue().get("orders"));
        assertEquals(List.of(Map.of("id", 1, "item", item)), database.queryForList("SELECT * FROM orders"));
    }
}
