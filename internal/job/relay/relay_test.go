package relay

import (
	"bytes"
	"encoding/hex"
	"io"
	"math/rand/v2"
	"net"
	"sync"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/ringbuf"
)

// bridged starts one side's bridge on c. It returns the other view of its rings, and the error that ends its reader.
func bridged(t *testing.T, c net.Conn, home bool) (*ringbuf.Set, <-chan error) {
	set, files, err := ringbuf.New()
	if err != nil {
		t.Fatal(err)
	}
	other, err := ringbuf.Open(files)
	if err != nil {
		t.Fatal(err)
	}
	b, ended := newBridge(t.Context(), &conn{Conn: c}, set, home), make(chan error, 1)
	go func() {
		defer close(ended)
		defer c.Close()
		for {
			m, err := b.conn.recv(maxSmallFrame)
			if err == nil {
				err = b.handle(m)
			}
			if err != nil {
				ended <- err
				return
			}
		}
	}()
	t.Cleanup(func() {
		c.Close()
		<-ended
		b.stop()
		set.Close()
		other.Close()
	})
	return other, ended
}

func TestABlockedStreamDelaysNoOther(t *testing.T) {
	near, far := net.Pipe()
	caller, _ := bridged(t, near, false)
	job, _ := bridged(t, far, true)
	data := make([]byte, 3*ringbuf.Size+17)
	rand.NewChaCha8([32]byte{}).Read(data)
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { caller.Rings[0].Fill(bytes.NewReader(data)) })
	wg.Go(func() { job.Rings[2].Fill(bytes.NewReader(data)) })
	wg.Go(func() {
		if err := job.Rings[1].Fill(bytes.NewReader(data)); err != ringbuf.ErrGone {
			t.Errorf("writing what nobody reads: %v", err)
		}
	})
	for _, r := range []*ringbuf.Ring{caller.Rings[2], job.Rings[0]} {
		var got bytes.Buffer
		if err := r.Drain(&got); err != nil || !bytes.Equal(got.Bytes(), data) {
			t.Errorf("%d of %d bytes arrived, or other bytes: %v", got.Len(), len(data), err)
		}
	}
	caller.Rings[1].Refuse()
}

func TestBadFramesEndTheRequest(t *testing.T) {
	for name, m := range map[string]message{
		"data without credit":  {typ: frameData, body: make([]byte, maxPiece)},
		"an oversized piece":   {typ: frameData, body: make([]byte, maxSmallFrame)},
		"data for stdout":      {typ: frameData, Stream: 1},
		"an unknown stream":    {typ: frameEnd, Stream: 3},
		"credit for nothing":   {typ: frameCredit, Stream: 1},
		"its own input unread": {typ: frameGone},
		"a second request":     {typ: frameRequest},
	} {
		near, far := net.Pipe()
		bridged(t, far, true)
		go io.Copy(io.Discard, near)
		c, left := &conn{Conn: near}, ringbuf.Size/maxPiece+2*window
		for left > 0 && c.send(m) == nil {
			left--
		}
		if left == 0 {
			t.Errorf("%s is accepted", name)
		}
	}
}

// goldenData is a piece "hi" of stdout, with more to follow and 5 bytes of input used.
const goldenData = "0000000e0700000007a3070108f509056869"

func TestFrameFormat(t *testing.T) {
	near, far := net.Pipe()
	go func() {
		(&conn{Conn: near}).send(message{typ: frameData, Stream: 1, More: true, Used: 5, body: []byte("hi")})
		near.Close()
	}()
	if got, _ := io.ReadAll(far); hex.EncodeToString(got) != goldenData {
		t.Errorf("got %x, want %s", got, goldenData)
	}
}

func FuzzFrames(f *testing.F) {
	seed, _ := hex.DecodeString(goldenData)
	f.Add(seed, true)
	f.Add(seed, false)
	f.Fuzz(func(t *testing.T, b []byte, home bool) {
		near, far := net.Pipe()
		_, ended := bridged(t, far, home)
		go io.Copy(io.Discard, near)
		near.Write(b)
		near.Close()
		<-ended
	})
}

func TestUIDs(t *testing.T) {
	for _, c := range [][2]proto.Message{
		{&api.ListQueueRequest{Uids: []uint32{0, 7}}, &api.ListQueueRequest{Uids: []uint32{4001, 7}}},
		{&api.UserLimitsRequest{}, &api.UserLimitsRequest{}},
		{&api.UserLimitsRequest{Uid: new(uint32)}, &api.UserLimitsRequest{Uid: new(uint32(4001))}},
		{
			&api.ListJobsResponse{Jobs: []*api.Job{{Uid: 4001}, {}, {Uid: 7}, {Uid: 8, User: "ben"}}},
			&api.ListJobsResponse{Jobs: []*api.Job{{User: "ana"}, {Uid: 4001, User: "root"}, {Uid: 7, User: "7"}, {Uid: 8, User: "ben"}}},
		},
	} {
		nameUsers(c[0], principal.Principal{UID: 4001, User: "ana"})
		if mapUIDs(c[0], swap(0, 4001)); !proto.Equal(c[0], c[1]) {
			t.Errorf("got %v, want %v", c[0], c[1])
		}
	}
}
