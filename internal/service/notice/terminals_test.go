package notice

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/sys/ttys"
)

// failingMarks answers each List with the next of its pages, and fails every MarkRead.
type failingMarks struct {
	api.NoticesClient
	pages [][]*api.Notice
	marks []uint64
	done  func()
}

func (f *failingMarks) List(context.Context, *api.ListNoticesRequest, ...grpc.CallOption) (*api.ListNoticesResponse, error) {
	if len(f.pages) == 0 {
		f.done()
		return nil, context.Canceled
	}
	page := f.pages[0]
	f.pages = f.pages[1:]
	return &api.ListNoticesResponse{Notices: page}, nil
}

func (f *failingMarks) MarkRead(_ context.Context, req *api.MarkNoticesRequest, _ ...grpc.CallOption) (*api.MarkNoticesResponse, error) {
	f.marks = append(f.marks, req.Through)
	return nil, errs.Unavailable.Err()
}

// A notice that cannot be marked is not shown again, but another with its number is.
func TestFailedMark(t *testing.T) {
	ok := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	master, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	ok(err)
	defer master.Close()
	ok(unix.IoctlSetPointerInt(int(master.Fd()), unix.TIOCSPTLCK, 0))
	number, err := unix.IoctlGetUint32(int(master.Fd()), unix.TIOCGPTN)
	ok(err)
	term := ttys.Terminal{UID: uint32(os.Geteuid()), Line: fmt.Sprint("pts/", number), PID: os.Getpid()}
	tty, err := os.OpenFile("/dev/"+term.Line, os.O_RDWR|unix.O_NOCTTY, 0)
	ok(err)
	defer tty.Close()
	ok(tty.Chmod(0o620))

	first, second, other := &api.Notice{Number: 1, Text: "first"}, &api.Notice{Number: 2, Text: "second"}, &api.Notice{Number: 2, Text: "other"}
	c := &failingMarks{pages: [][]*api.Notice{{first}, {first}, {first, second}, {other}}}
	d := NewTerminals(slog.New(slog.DiscardHandler), ttys.Registry{}, nil)
	d.present.Store(&map[uint32][]ttys.Terminal{term.UID: {term}})
	var ctx context.Context
	synctest.Test(t, func(t *testing.T) {
		ctx, c.done = context.WithCancel(t.Context())
		d.serve(ctx, c, term.UID)
	})
	_, err = tty.WriteString("END")
	ok(err)
	shown := ""
	for b := make([]byte, 4096); !strings.HasSuffix(shown, "END"); {
		n, err := master.Read(b)
		ok(err)
		shown += string(b[:n])
	}
	if strings.Count(shown, "> ") != 3 || !strings.Contains(shown, "> other") || !slices.Equal(c.marks, []uint64{1, 1, 2, 2}) {
		t.Errorf("shown %q, marked %v", shown, c.marks)
	}
}

// fullDisks refuses the notice "first" until it has stored another.
type fullDisks struct {
	api.NoticesClient
	stored chan string
}

func (f fullDisks) Send(_ context.Context, req *api.SendNoticeRequest, _ ...grpc.CallOption) (*api.SendNoticeResponse, error) {
	if string(req.Text) == "first" && len(f.stored) == 0 {
		return nil, errs.NoSpace.Err()
	}
	f.stored <- string(req.Text)
	return &api.SendNoticeResponse{}, nil
}

// A notice that finds no space is sent later, and holds up no other meanwhile.
func TestNoticeWaitsForSpace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disks := fullDisks{stored: make(chan string, 3)}
		d := NewTerminals(slog.New(slog.DiscardHandler), ttys.Registry{}, func(uint32) (*api.Client, error) {
			c, err := api.Over(nil)
			if err == nil {
				c.Notices = disks
			}
			return c, err
		})
		go d.sendOutgoing(t.Context())
		d.Tell(1, "first")
		time.Sleep(time.Hour)
		d.Tell(2, "second")
		time.Sleep(2 * longestRetry)
		if len(disks.stored) != 2 || <-disks.stored != "second" {
			t.Error("the notices are not both stored")
		}
	})
}
