// Sends one message to SMTP_URL with Nodemailer. The argument is the recipient.
const nodemailer = require("nodemailer");

const message = {
  from: "Zoë <shop@example.test>",
  to: process.argv[2],
  bcc: "audit@example.test",
  subject: "Grüße aus Köln",
  text: "Danke schön\n.\n..end",
  html: "<p>Danke <b>schön</b></p>",
  attachments: [{ filename: "Übersicht.bin", content: Buffer.from([...Array(256).keys()]) }],
};
nodemailer
  .createTransport(process.env.SMTP_URL)
  .sendMail(message)
  .then(() => console.log(JSON.stringify({ send: "ok" })));
