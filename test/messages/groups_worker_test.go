package messages

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/unum-os/unum/message"
	"github.com/unum-os/unum/test/harness"
)

func init() { harness.Workers["group"] = groupWorker }

// groupWorker takes a role, a group, a history file and a name. It appends groupEvents to the file, which is on the
// host and so survives its node. The package promises to outlast every fault of the test, so any error ends the
// worker, and creates the file "failed" beside the history.
func groupWorker(args []string) int {
	role, path, history, name := args[0], args[1], args[2], args[3]
	err := func() error {
		out := historyFile(history)
		if _, err := out.Write(nil); err != nil {
			return err
		}
		ctx := context.Background()
		group, err := message.Open(ctx, path)
		if err != nil {
			return err
		}
		defer group.Close()
		switch role {
		case "send":
			return sendToGroup(ctx, group, out, name)
		case "receive":
			return receiveFromGroup(ctx, group, out, name, math.MaxUint64)
		}
		info, err := group.Stat(ctx)
		if err != nil {
			return err
		}
		return receiveFromGroup(ctx, group, out, "", info.Last)
	}()
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.WriteFile(filepath.Join(filepath.Dir(history), "failed"), fmt.Append(nil, filepath.Base(history), ": ", err), 0o644)
		return 1
	}
	return 0
}

// historyFile is open only during a write. A job that migrates with it open depends on its old node.
type historyFile string

func (h historyFile) Write(p []byte) (int, error) {
	f, err := os.OpenFile(string(h), os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o644)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	return f.Write(p)
}

// sendToGroup sends batches until the file "stop" appears beside out. It never pauses, so that faults meet a send.
func sendToGroup(ctx context.Context, group *message.Channel, out historyFile, seed string) error {
	n, err := strconv.ParseUint(seed, 10, 64)
	if err != nil {
		return err
	}
	dir, run := filepath.Split(string(out))
	for rng, sequence := rand.New(rand.NewPCG(n, 0)), 0; ; {
		if _, err := os.Stat(dir + "stop"); err == nil {
			return nil
		}
		batch := make([]message.Message, 1+rng.IntN(8))
		for i := range batch {
			sequence++
			batch[i].Data = fmt.Append(nil, run, "/", sequence)
		}
		numbers, err := group.Send(ctx, batch...)
		if err != nil {
			return err
		}
		var lines strings.Builder
		for i, m := range batch {
			fmt.Fprint(&lines, groupEvent{verb: "sent", number: int(numbers[i]), data: string(m.Data)})
		}
		if _, err := out.Write([]byte(lines.String())); err != nil {
			return err
		}
	}
}

// receiveFromGroup reads up to the number last. It records each message before it acknowledges it.
func receiveFromGroup(ctx context.Context, group *message.Channel, out historyFile, name string, last uint64) error {
	reader, err := group.NewReader(ctx, message.ReaderOptions{Name: name, Members: true})
	if err != nil {
		return err
	}
	defer reader.Close()
	for members := ""; ; {
		e, err := reader.Receive(ctx)
		if err != nil {
			return err
		} else if e.Kind != message.Sent {
			members += map[message.Kind]string{message.Joined: "+", message.Left: "-"}[e.Kind] + e.Member
			continue
		}
		if _, err := fmt.Fprint(out, groupEvent{"got", int(e.Number), string(e.Data), members}); err != nil || e.Number == last {
			return err
		}
		if members = ""; name == "" || reader.Buffered() > 0 {
			continue
		}
		if err := reader.Ack(ctx, e.Number); err != nil {
			return err
		}
		if _, err := fmt.Fprint(out, groupEvent{verb: "acked", number: int(e.Number)}); err != nil {
			return err
		}
	}
}
