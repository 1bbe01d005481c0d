package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"

	"github.com/unum-os/unum/message"
)

// batch is how many events a worker executes between looks at its port.
const batch = 256

func workerPort(dir string, id int) string { return filepath.Join(dir, fmt.Sprint("worker-", id)) }

func resultPort(dir string) string { return filepath.Join(dir, "results") }

// work runs a worker on the ports in dir, and sends its result. It needs no code for migration: the receive right
// follows the job, and a send that the move interrupts is delivered once.
func work(ctx context.Context, w *worker, dir string) error {
	ports := make([]*message.Channel, w.workers)
	for id := range ports {
		port, err := message.Open(ctx, workerPort(dir, id))
		if err != nil {
			return err
		}
		defer port.Close()
		ports[id] = port
	}
	reader, err := ports[w.id].NewReader(ctx, message.ReaderOptions{})
	if err != nil {
		return err
	}
	defer reader.Close()

	var receiver sync.WaitGroup
	defer receiver.Wait()
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	inbox := make(chan []packet, 1)
	receiver.Go(func() { stop(drain(ctx, reader, inbox)) })

	for reported := 0; ; {
		out, err := w.advance(batch)
		if err != nil {
			return err
		}
		if err := post(ctx, ports, out); err != nil {
			return errors.Join(context.Cause(ctx), err)
		}
		if w.done() {
			return report(ctx, dir, w.result)
		}
		if tenth := w.gvt * 10 / w.End; tenth > reported {
			reported = tenth
			host, _ := os.Hostname()
			fmt.Fprintf(os.Stderr, "worker %d on %s: GVT %d\n", w.id, host, w.gvt)
		}
		if w.ready() && len(inbox) == 0 {
			continue
		}
		select {
		case packets := <-inbox:
			if err := w.receive(packets...); err != nil {
				return err
			}
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// drain keeps a port empty, because two workers that each waited for room in the other's port would deadlock.
// It extends the one batch in inbox; the window bounds how much the others can send meanwhile.
func drain(ctx context.Context, reader *message.Reader, inbox chan []packet) error {
	for packets := []packet(nil); ; {
		entry, err := reader.Receive(ctx)
		if err != nil {
			return err
		}
		var p packet
		if err := json.Unmarshal(entry.Data, &p); err != nil {
			return err
		}
		if packets = append(packets, p); reader.Buffered() > 0 {
			continue
		}
		select {
		case earlier := <-inbox:
			packets = append(earlier, packets...)
		default:
		}
		inbox <- packets
		packets = nil
		if err := reader.Ack(ctx, entry.Number); err != nil {
			return err
		}
	}
}

// post sends one batch to each port, and returns when all are durable.
func post(ctx context.Context, ports []*message.Channel, packets []packet) error {
	batches := map[int][]message.Message{}
	for _, p := range packets {
		data, err := json.Marshal(p)
		if err != nil {
			return err
		}
		batches[p.To] = append(batches[p.To], message.Message{Data: data})
	}
	var senders sync.WaitGroup
	failures := make([]error, len(ports))
	for to, messages := range batches {
		senders.Go(func() { _, failures[to] = ports[to].Send(ctx, messages...) })
	}
	senders.Wait()
	return errors.Join(failures...)
}

func report(ctx context.Context, dir string, r result) error {
	data, err := json.Marshal(r)
	if err != nil {
		return err
	}
	port, err := message.Open(ctx, resultPort(dir))
	if err != nil {
		return err
	}
	defer port.Close()
	_, err = port.Send(ctx, message.Message{Data: data})
	return err
}

// collect adds the workers' results to total.
func collect(ctx context.Context, dir string, workers int, total *result) error {
	port, err := message.Open(ctx, resultPort(dir))
	if err != nil {
		return err
	}
	defer port.Close()
	reader, err := port.NewReader(ctx, message.ReaderOptions{})
	if err != nil {
		return err
	}
	defer reader.Close()
	for range workers {
		entry, err := reader.Receive(ctx)
		if err != nil {
			return err
		}
		var part result
		if err := json.Unmarshal(entry.Data, &part); err != nil {
			return err
		}
		total.add(part)
	}
	return nil
}
