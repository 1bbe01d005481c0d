package engine

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"strconv"
	"time"

	"github.com/moby/moby/api/pkg/stdcopy"
	"github.com/moby/moby/api/types"
	docker "github.com/moby/moby/api/types/container"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/service/logmerge"
)

const (
	// maxTail bounds the memory for the last lines of one request, in bytes.
	maxTail = 8 << 20
	// timestampFormat is Docker's, whose width is fixed.
	timestampFormat = "2006-01-02T15:04:05.000000000Z07:00"
)

// logWriter turns a job's output into Docker's format.
type logWriter struct {
	call       *call
	period     period
	wanted     [3]bool // by descriptor
	timestamps bool
	raw        bool // the container has a terminal, so there are no frames
	following  bool // each piece is flushed

	inLine [3]bool // the last piece of that descriptor has ended within a line
	stop   context.CancelFunc
}

func (s *socket) logs(c *call) (err error) {
	r, err := s.find(c)
	if err != nil {
		return err
	}
	w := &logWriter{call: c, wanted: [3]bool{1: c.flag("stdout"), 2: c.flag("stderr")}, timestamps: c.flag("timestamps"), raw: r.version.Spec.Container.TTY}
	if !w.wanted[1] && !w.wanted[2] {
		return invalid("choose stdout, stderr or both")
	}
	if w.period, err = c.period(); err != nil {
		return err
	}
	if c.w.Header().Set("Content-Type", types.MediaTypeMultiplexedStream); w.raw {
		c.w.Header().Set("Content-Type", types.MediaTypeRawStream)
	}
	if r.state() == docker.StateCreated {
		return nil
	}
	ctx, stop := context.WithCancel(c.ctx)
	defer stop()
	w.stop = stop
	if err = s.copyLog(ctx, r, w); ctx.Err() != nil { // if the client has left, nobody reads this
		err = errs.E(errs.Unavailable, "", "", "the log is incomplete, because the daemon has stopped serving this socket")
	}
	if err != nil && c.begun && !w.raw {
		return cmp.Or(w.writeFrame(stdcopy.Systemerr, []byte(errs.Line(err))), err)
	} else if errs.Has(err, errs.NotFound) { // the container does exist
		return errs.E(errs.IO, "", "", "%s", errs.Line(err))
	}
	return err
}

// copyLog writes what the container has printed, and with the parameter follow the rest until the container ends.
func (s *socket) copyLog(ctx context.Context, r *replica, w *logWriter) (err error) {
	var tail *uint32
	if n, err := strconv.ParseUint(w.call.query.Get("tail"), 10, 32); err == nil { // Docker takes all else for "all"
		tail = new(uint32(n))
	}
	over := r.state() == docker.StateExited || !w.period.until.IsZero() && w.period.until.Before(time.Now())
	output, follow := s.cluster.Output(r.job.ID, tail), w.call.flag("follow") && !over
	if tail == nil {
		err = output.Read(ctx, false, w.write)
	} else {
		err = s.copyTail(ctx, output, *tail, w)
	}
	if !follow || errs.Has(err, errs.TooLarge) { // a follower waits for a node that is away
		return err
	}
	if err := w.call.flush(); err != nil {
		return err
	}
	ctx, cancel := w.period.bound(ctx)
	defer cancel()
	w.following = true
	if err := output.Read(ctx, true, w.write); ctx.Err() == nil {
		return err
	}
	return nil
}

func (s *socket) copyTail(ctx context.Context, output Output, n uint32, w *logWriter) error {
	select {
	case s.tenant.tails <- struct{}{}:
		defer func() { <-s.tenant.tails }()
	case <-ctx.Done():
		return ctx.Err()
	}
	var readErr error
	lines, err := logmerge.Tail(func(yield func(logmerge.Piece) bool) {
		wanted := true
		readErr = output.Read(ctx, false, func(fd int, at int64, data []byte) error {
			if wanted = wanted && yield(logmerge.Piece{FD: fd, Time: at, Data: bytes.Clone(data)}); !wanted {
				return context.Canceled
			}
			return nil
		})
	}, n, maxTail)
	if err != nil {
		return err
	}
	for p := range lines {
		if err := w.write(p.FD, p.Time, p.Data); err != nil {
			return err
		}
	}
	return readErr
}

// write sends a piece of output, with a frame for each line as programs such as Dozzle expect. The bytes are not changed.
func (w *logWriter) write(fd int, at int64, data []byte) (err error) {
	if fd == 0 { // a sentence about the output
		fd, data = 2, []byte("unum: "+string(data)+"\n")
	}
	if !w.wanted[fd] || !w.period.contains(toTime(at)) {
		return nil
	}
	for line := range bytes.Lines(data) {
		if w.timestamps && !w.inLine[fd] {
			line = append([]byte(toTime(at).Format(timestampFormat)+" "), line...)
		}
		w.inLine[fd] = line[len(line)-1] != '\n'
		if err = w.writeFrame(stdcopy.StdType(fd), line); err != nil {
			break
		}
	}
	if err == nil && w.following {
		err = w.call.flush()
	}
	if err != nil {
		w.stop() // or the reader would take the client's absence for the node's, and try again
	}
	return err
}

func (w *logWriter) writeFrame(stream stdcopy.StdType, data []byte) error {
	if !w.raw {
		w.call.Write(binary.BigEndian.AppendUint32([]byte{byte(stream), 0, 0, 0}, uint32(len(data)))) // the next write fails likewise
	}
	_, err := w.call.Write(data)
	return err
}
