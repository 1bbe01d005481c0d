package submit

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"os"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/jobapi"
)

const (
	// attemptTimeout bounds one request. It covers the election of a new leader.
	attemptTimeout = 20 * time.Second
	// leastPatience is how long requests are at least repeated after the first failure. It covers a restart of the daemon.
	leastPatience = time.Minute
	// tokenSize is the length in bytes of the token that identifies a submission.
	tokenSize = 16
)

// daemon is the local daemon, as one command sees it.
type daemon struct {
	socket            string
	attempt, patience time.Duration

	seen  bool // it has accepted a connection, so it is worth waiting for
	nodes *api.QueueNodesResponse
	known *api.SiteResponse
}

// once calls f on a new connection.
func (d *daemon) once(ctx context.Context, f func(context.Context, *api.Client) error) error {
	return api.Connect(ctx, d.socket, func(c *api.Client) error {
		d.seen = true
		return f(ctx, c)
	})
}

// ask repeats a short request until it gets an answer or patience runs out.
func (d *daemon) ask(ctx context.Context, f func(context.Context, *api.Client) error) error {
	var giveUp time.Time
	for began, told := time.Now(), false; ; {
		attempt, cancel := context.WithTimeout(ctx, d.attempt)
		err := d.once(attempt, f)
		cancel()
		if giveUp.IsZero() {
			giveUp = time.Now().Add(d.patience)
		}
		// The daemon reports the end of an attempt as an interruption.
		again := errs.Transient(err) || errs.Has(err, errs.Interrupted)
		expected := d.seen || socket.Patience(d.socket, 0) > 0
		if !again || !expected || ctx.Err() != nil || !time.Now().Before(giveUp) {
			return err
		}
		if !told && time.Since(began) >= jobapi.NoticeAfter {
			told = true
			fmt.Fprintf(os.Stderr, "unum: waiting for the cluster: %s\n", errs.Line(err))
		}
		clock.Sleep(ctx, api.ReconnectPause)
	}
}

func (d *daemon) listNodes(ctx context.Context) (_ []*api.QueueNode, err error) {
	if d.nodes == nil {
		err = d.ask(ctx, func(ctx context.Context, c *api.Client) (err error) {
			d.nodes, err = c.Queue.Nodes(ctx, &api.QueueNodesRequest{})
			return err
		})
	}
	return d.nodes.GetNodes(), err
}

func (d *daemon) site(ctx context.Context) (_ *api.SiteResponse, err error) {
	if d.known == nil {
		err = d.ask(ctx, func(ctx context.Context, c *api.Client) (err error) {
			d.known, err = c.Queue.Site(ctx, &api.SiteRequest{})
			return err
		})
	}
	return d.known, err
}

func (d *daemon) status(ctx context.Context) (st *api.StatusResponse, err error) {
	err = d.ask(ctx, func(ctx context.Context, c *api.Client) (err error) {
		st, err = c.Node.Status(ctx, &api.StatusRequest{})
		return err
	})
	return st, err
}

func (d *daemon) submit(ctx context.Context, req *api.SubmitRequest) (resp *api.SubmitResponse, err error) {
	req.Token = make([]byte, tokenSize)
	rand.Read(req.Token)
	if size := proto.Size(req); size > api.MaxRequest {
		return nil, errs.E(errs.TooLarge, "", "", "the script, arguments and environment have %s together, and the limit is %s",
			units.Bytes(uint64(size)), units.Bytes(api.MaxRequest)).WithRemedy("move data from the script into a file that it reads")
	}
	inDoubt := false // an attempt without an answer may have stored the job
	err = d.ask(ctx, func(ctx context.Context, c *api.Client) (err error) {
		resp, err = c.Queue.Submit(ctx, req)
		inDoubt = inDoubt || errs.Transient(err) || errs.Has(err, errs.Interrupted)
		return err
	})
	if err != nil && inDoubt && !req.TestOnly {
		return nil, errs.E(errs.IO, "", "", "it is unknown whether the job was submitted: %s", errs.Line(err)).
			WithRemedy("look for the name %q in unum queue before you submit it again", req.Name)
	}
	return resp, err
}

// wait returns the exit code of a job or an array when it has ended, and prints why it ended if the queue says so.
// Without exited, the code is not the program's own.
func (d *daemon) wait(ctx context.Context, id uint64, stderr io.Writer, prefix string) (code int, exited bool, err error) {
	var resp *api.WaitResponse
	for away := time.Duration(0); ; away += api.ReconnectPause {
		began := time.Now()
		err := d.once(ctx, func(ctx context.Context, c *api.Client) (err error) {
			resp, err = c.Jobs.Wait(ctx, &api.WaitRequest{Job: id})
			return err
		})
		if err == nil {
			break
		}
		if time.Since(began) > api.ReconnectPause { // the daemon was there, and went away meanwhile
			away = 0
		}
		if !errs.Transient(err) || ctx.Err() != nil || away >= d.patience {
			return 0, false, errs.E(errs.ClassOf(err), "", "", "job %d was submitted, but waiting for it failed: %s", id, errs.Line(err)).
				WithRemedy("unum wait %d", id)
		}
		clock.Sleep(ctx, api.ReconnectPause)
	}
	end := resp.GetJob()
	if end.GetText() != "" {
		fmt.Fprintf(stderr, "%sjob %d: %s\n", prefix, id, printable.String(end.Text))
	}
	switch state := end.GetState(); {
	case state != api.Job_EXITED && (state != api.Job_KILLED || end.Code == 0):
		return jobapi.CodeFailed, false, nil
	case end.Signal != 0:
		return jobapi.CodeSignal + int(end.Signal), false, nil
	}
	return int(end.Code), end.State == api.Job_EXITED, nil
}
