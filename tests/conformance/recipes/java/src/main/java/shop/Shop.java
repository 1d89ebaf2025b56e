package shop;

import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.data.redis.core.StringRedisTemplate;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.kafka.annotation.KafkaListener;

/** The application of the Spring Boot recipe. It stores and counts the orders that arrive in a topic. */
@SpringBootApplication
class Shop {
    @Autowired JdbcTemplate database;
    @Autowired StringRedisTemplate redis;

    @KafkaListener(topics = "orders", groupId = "shop")
    void store(String item) {
        database.update("INSERT INTO orders (item) VALUES (?)", item);
        redis.opsForValue().increment("orders");
    }
}
