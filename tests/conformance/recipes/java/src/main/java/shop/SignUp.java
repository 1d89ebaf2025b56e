package shop;

import io.lettuce.core.RedisClient;
import io.lettuce.core.api.sync.RedisCommands;
import java.net.URI;
import org.springframework.mail.MailSendException;
import org.springframework.mail.SimpleMailMessage;
import org.springframework.mail.javamail.JavaMailSenderImpl;

/** The application of the JUnit recipe. A second sign-up fails, unless a restore has removed the first. */
class SignUp {
    private static final RedisCommands<String, String> REDIS = RedisClient.create(System.getenv("REDIS_URL")).connect().sync();

    static void signUp(String address) {
        if (REDIS.sadd("users", address) != 1) {
            throw new IllegalStateException(address + " has signed up before");
        }
        REDIS.setex("code:" + address, 900, "1234");
        try {
            sendCode(address);
        } catch (MailSendException error) {
            sendCode(address);
        }
    }

    private static void sendCode(String address) {
        var server = URI.create(System.getenv("SMTP_URL"));
        var sender = new JavaMailSenderImpl();
        sender.setHost(server.getHost());
        sender.setPort(server.getPort());
        var message = new SimpleMailMessage();
        message.setFrom("shop@example.test");
        message.setTo(address);
        message.setText("Your code is 1234.");
        sender.send(message);
    }

    static boolean hasCode(String address) {
        return REDIS.exists("code:" + address) == 1;
    }
}
