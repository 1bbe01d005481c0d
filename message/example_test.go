package message_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log"

	"github.com/unum-os/unum/message"
)

// A worker answers the requests of a port, on whichever node it runs.
func ExampleReader_Serve() {
	ctx := context.Background()
	port, err := message.Open(ctx, "/unum/upper")
	if err != nil {
		log.Fatal(err)
	}
	defer port.Close()
	r, err := port.NewReader(ctx, message.ReaderOptions{})
	if err != nil {
		log.Fatal(err)
	}
	defer r.Close()
	log.Print(r.Serve(ctx, func(_ context.Context, e message.Entry) (message.Message, error) {
		return message.Message{Data: bytes.ToUpper(e.Data)}, nil
	}))
}

func ExampleChannel_Call() {
	ctx := context.Background()
	port, err := message.Open(ctx, "/unum/upper")
	if err != nil {
		log.Fatal(err)
	}
	defer port.Close()
	switch reply, err := port.Call(ctx, message.Message{Data: []byte("hello"), Key: "greeting 1"}); {
	case err == nil:
		fmt.Printf("%s\n", reply.Data)
	case errors.Is(err, message.ErrUnknown):
		log.Print("repeat the call with the same key: ", err)
	default:
		log.Print(err)
	}
}

// A named reader of a group continues where its previous run has stopped.
func ExampleReader_Ack() {
	ctx := context.Background()
	group, err := message.Open(ctx, "/unum/news")
	if err != nil {
		log.Fatal(err)
	}
	defer group.Close()
	r, err := group.NewReader(ctx, message.ReaderOptions{Name: "indexer"})
	if err != nil {
		log.Fatal(err)
	}
	defer r.Close()
	for err == nil {
		var e message.Entry
		if e, err = r.Receive(ctx); err == nil {
			if fmt.Printf("%d %s\n", e.Number, e.Data); r.Buffered() == 0 {
				err = r.Ack(ctx, e.Number)
			}
		}
	}
	log.Print(err)
}

// A message carries a right with which its receiver, of any user, can send one message to a private port.
func ExampleChannel_Grant() {
	ctx := context.Background()
	inbox, err := message.Open(ctx, "/unum/home/alice/inbox")
	if err != nil {
		log.Fatal(err)
	}
	defer inbox.Close()
	work, err := message.Open(ctx, "/unum/work")
	if err != nil {
		log.Fatal(err)
	}
	defer work.Close()
	right, err := inbox.Grant(ctx, message.SendOnceRight)
	if err == nil {
		_, err = work.Send(ctx, message.Message{Data: []byte("tell me when it is done"), Rights: []message.Right{right}})
	}
	if err != nil {
		log.Print(err)
	}
}
