// Command messages is the sender of bench/messages/run:
//
//	messages stream ADDR                  creates a JetStream stream, and waits for its three replicas
//	messages nats ADDR BATCH DURATION     sends to that stream
//	messages unum GROUP BATCH DURATION    sends to a group
//
// A sender has one batch of 100-byte messages in flight, and prints how many were acknowledged per second.
package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"strconv"
	"time"

	"github.com/unum-os/unum/message"
)

const (
	messageBytes = 100
	// slack bounds the time that a command takes beyond its duration.
	slack = time.Minute
)

// A sender returns the messages' numbers when all are durable.
type sender func(messages [][]byte) ([]uint64, error)

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "messages:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	if len(args) == 2 && args[0] == "stream" {
		return createStream(args[1])
	} else if len(args) != 4 || args[0] != "nats" && args[0] != "unum" {
		return errors.New("usage: messages stream ADDR | nats ADDR BATCH DURATION | unum GROUP BATCH DURATION")
	}
	batch, err := strconv.ParseUint(args[2], 10, 12)
	if err != nil {
		return err
	}
	length, err := time.ParseDuration(args[3])
	if err != nil {
		return err
	}
	if args[0] == "nats" {
		c, err := dialNATS(args[1], length+slack)
		if err != nil {
			return err
		}
		defer c.conn.Close()
		return measure(c.publish, int(batch), length)
	}
	ctx, cancel := context.WithTimeout(context.Background(), length+slack)
	defer cancel()
	group, err := message.Open(ctx, args[1])
	if err != nil {
		return err
	}
	defer group.Close()
	return measure(func(data [][]byte) ([]uint64, error) {
		messages := make([]message.Message, len(data))
		for i := range data {
			messages[i].Data = data[i]
		}
		return group.Send(ctx, messages...)
	}, int(batch), length)
}

// measure does not count the first batch, which sets up connections.
func measure(send sender, batch int, length time.Duration) error {
	var began time.Time
	var last uint64
	for sent := 0; ; sent += batch {
		messages := make([][]byte, batch)
		for i := range messages {
			messages[i] = make([]byte, messageBytes)
			rand.Read(messages[i]) // so that nothing is compressed
		}
		numbers, err := send(messages)
		if err != nil {
			return err
		}
		for _, n := range numbers {
			if n <= last {
				return fmt.Errorf("message %d was acknowledged after %d", n, last)
			}
			last = n
		}
		if began.IsZero() {
			began = time.Now()
		} else if took := time.Since(began); took >= length {
			fmt.Printf("%.1f\n", float64(sent)/took.Seconds())
			return nil
		}
	}
}
