// Package shop is the application of the recipe. A second sign-up fails, unless a restore has removed the first.
package shop

import (
	"context"
	"fmt"
	"net/smtp"
	"os"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

var cache = redis.NewClient(&redis.Options{Addr: strings.TrimPrefix(os.Getenv("REDIS_URL"), "redis://")})

func SignUp(address string) error {
	if added, err := cache.SAdd(context.Background(), "users", address).Result(); added != 1 {
		return fmt.Errorf("%s was not added: %v", address, err)
	}
	if err := cache.Set(context.Background(), "code:"+address, 1234, 15*time.Minute).Err(); err != nil {
		return err
	}
	if sendCode(address) == nil {
		return nil
	}
	return sendCode(address)
}

func sendCode(address string) error {
	server := strings.TrimPrefix(os.Getenv("SMTP_URL"), "smtp://")
	message := "To: " + address + "\r\n\r\nYour code is 1234."
	return smtp.SendMail(server, nil, "shop@example.test", []string{address}, []byte(message))
}

func HasCode(address string) bool {
	return cache.Get(context.Background(), "code:"+address).Err() != redis.Nil
}
