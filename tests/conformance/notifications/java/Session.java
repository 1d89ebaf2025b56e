import jakarta.activation.DataHandler;
import jakarta.mail.Message.RecipientType;
import jakarta.mail.Transport;
import jakarta.mail.internet.InternetAddress;
import jakarta.mail.internet.MimeBodyPart;
import jakarta.mail.internet.MimeMessage;
import jakarta.mail.internet.MimeMultipart;
import jakarta.mail.util.ByteArrayDataSource;
import java.net.URI;
import java.util.Properties;

/** Sends one message to SMTP_URL with Jakarta Mail. The argument is the recipient. */
public class Session {
  public static void main(String[] arguments) throws Exception {
    URI url = URI.create(System.getenv("SMTP_URL"));
    Properties properties = new Properties();
    properties.put("mail.smtp.host", url.getHost());
    properties.put("mail.smtp.port", String.valueOf(url.getPort()));
    MimeMessage message = new MimeMessage(jakarta.mail.Session.getInstance(properties));
    message.setFrom(new InternetAddress("shop@example.test", "Zoë", "UTF-8"));
    message.setRecipients(RecipientType.TO, arguments[0]);
    message.setRecipients(RecipientType.BCC, "audit@example.test");
    message.setSubject("Grüße aus Köln", "ISO-8859-1");

    MimeBodyPart text = new MimeBodyPart(), html = new MimeBodyPart();
    text.setText("Danke schön\n.\n..end", "ISO-8859-1");
    html.setText("<p>Danke <b>schön</b></p>", "UTF-8", "html");
    MimeBodyPart body = new MimeBodyPart(), attachment = new MimeBodyPart();
    body.setContent(new MimeMultipart("alternative", text, html));
    byte[] data = new byte[256];
    for (int i = 0; i < data.length; i++) data[i] = (byte) i;
    attachment.setDataHandler(new DataHandler(new ByteArrayDataSource(data, "application/octet-stream")));
    attachment.setFileName("Übersicht.bin");
    message.setContent(new MimeMultipart(body, attachment));

    if (url.getUserInfo() == null) {
      Transport.send(message);
    } else {
      String[] login = url.getUserInfo().split(":", 2);
      Transport.send(message, login[0], login[1]);
    }
    System.out.println("{\"send\": \"ok\"}");
  }
}
