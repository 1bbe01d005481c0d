package client

import (
	"context"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/buffer"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/journal"
)

const (
	// blocksAtOnce is how many blocks every volume may store concurrently, unless the link is slow; see storeWindow.
	blocksAtOnce = 4
	// nodeBlocksAtOnce is the node's total below which a volume stores more, because the blocks that reach a disk during
	// one sync share the next. A link and the local disk accept 16.
	nodeBlocksAtOnce = 12
)

// storeSlots limits how many blocks of a volume are stored concurrently, and serves them in order of arrival.
type storeSlots struct {
	used   share
	window *storeWindow
	head   chan struct{} // a semaphore that the next in line holds
	freed  chan struct{}
}

func (s *storeSlots) init(cfg *Config) {
	if s.window = &cfg.totals.window; cfg.distant() { // its blocks travel in pieces that suit its link
		s.window = &storeWindow{}
	}
	s.used.total, s.head, s.freed = &cfg.totals.storing, make(chan struct{}, 1), make(chan struct{}, 1)
}

func (s *storeSlots) acquire(ctx context.Context) error {
	select {
	case s.head <- struct{}{}:
	case <-ctx.Done():
		return opctx.Err(ctx, stillFlushing)
	}
	defer func() { <-s.head }()
	for s.exhausted() {
		select {
		case <-s.freed:
		case <-ctx.Done():
			return opctx.Err(ctx, stillFlushing)
		}
	}
	s.used.Add(1)
	return nil
}

// exhausted reports whether the next block must wait. A volume always gets one slot, so its own release ends the wait.
func (s *storeSlots) exhausted() bool {
	window, own := s.window.size(), int64(blocksAtOnce)
	if window < nodeBlocksAtOnce {
		own = 1
	}
	return s.used.Load() >= own && s.used.total.Load() >= window
}

func (s *storeSlots) release() {
	s.used.Add(-1)
	select {
	case s.freed <- struct{}{}:
	default:
	}
}

// bufferPutter is Blocks that tell when they no longer read a block's memory.
type bufferPutter interface {
	PutBuffer(ctx context.Context, b *buffer.Buffer) (ids.BlockName, error)
}

// putter returns a Put for buf.Data, and what follows its last call. Blocks.Put may keep the bytes, so their memory is
// not reused then.
func (fl *flusher) putter(buf *buffer.Buffer) (put func(context.Context, []byte) (ids.BlockName, error), release func()) {
	p, ok := fl.cfg.Blocks.(bufferPutter)
	if !ok {
		return fl.measured(fl.cfg.Blocks.Put), func() {}
	}
	return fl.measured(func(ctx context.Context, _ []byte) (ids.BlockName, error) { return p.PutBuffer(ctx, buf) }), buf.Release
}

// measured returns a put that adapts the node's window.
func (fl *flusher) measured(put func(context.Context, []byte) (ids.BlockName, error)) func(context.Context, []byte) (ids.BlockName, error) {
	if fl.cfg.distant() {
		return put
	}
	return func(ctx context.Context, data []byte) (ids.BlockName, error) {
		totals, began := fl.cfg.totals, time.Now()
		inFlight := totals.storing.Load()
		name, err := put(ctx, data)
		if took := time.Since(began); err == nil || took > storeWithin { // a prompt failure says nothing about the link
			fl.slots.window.record(len(data), max(inFlight, totals.storing.Load()), took)
		}
		return name, err
	}
}

// upload is the storing of a block ahead of its flush.
type upload struct {
	began       progressMark
	collections uint64        // the volume's, before it began; see meta.Command.Stored
	done        chan struct{} // closed when the following fields are set
	stored      bool          // otherwise the flush stores the block, and reports the error
	name        ids.BlockName
}

// streams reports whether content is stored and flushed while programs write it. A client node's link may be slow and
// metered, and it is evicted if a recall has to wait for long.
func (fl *flusher) streams() bool { return !fl.cfg.distant() && !fl.manual.Load() }

// distant reports whether the leader is reached as a client node or from another site. Blocks then travel in pieces that
// suit the link, but a log entry must arrive in one call.
func (cfg *Config) distant() bool { return cfg.User != nil || cfg.Remote }

// storeAhead starts to store the blocks that a write of [off, end) has completed in session s. The caller holds in.mu.
func (fl *flusher) storeAhead(s session.State, in *inode, p *journal.Pending, off, end uint64) {
	if !fl.streams() {
		return
	}
	for _, b := range p.Seal(off, end) {
		u := &upload{began: fl.backlog.mark(), collections: fl.sess.Collections(), done: make(chan struct{})}
		b.Upload = u
		fl.queuedAhead.Add(1)
		go fl.runUpload(s, in, b, u)
	}
}

func (fl *flusher) runUpload(s session.State, in *inode, b *journal.Block, u *upload) {
	defer close(u.done)
	ctx, cancel := opctx.Bounded(context.Background())
	defer cancel()
	defer fl.progress.Extend(ctx)()
	ctx, stop := fl.sess.WithEpoch(ctx, s.Epoch)
	defer stop()
	err := fl.slots.acquire(ctx)
	fl.queuedAhead.Add(-1)
	fl.backlog.room.Notify()
	if err != nil {
		return
	}
	defer fl.slots.release()
	buf := buffer.New(b.Size())
	in.mu.Lock()
	sealed := in.changes.Sealed(b)
	if sealed {
		b.AppendTo(buf.Data[:0])
	}
	in.mu.Unlock()
	put, release := fl.putter(buf)
	defer release()
	if !sealed {
		return
	}
	u.name, err = put(ctx, buf.Data)
	if u.stored = err == nil; u.stored {
		fl.sess.Step()
		fl.backlog.stored.Add(int64(b.Size()))
		fl.progress.Step()
	}
}

// storeBlocks stores the blocks of a batch, or waits for their uploads, and names them in its operations.
func (fl *flusher) storeBlocks(ctx context.Context, s session.State, from *batch, blocks []*journal.Block) error {
	var ahead, rest []*journal.Block
	for _, b := range blocks {
		if u, ok := b.Upload.(*upload); ok {
			fl.sess.StoredSince(u.collections)
			if ahead = append(ahead, b); u.began.at.Before(from.began.at) {
				from.began = u.began
			}
		} else {
			rest = append(rest, b)
		}
	}
	var others error
	var wg sync.WaitGroup
	if len(rest) > 0 {
		wg.Go(func() { others = fl.putBlocks(ctx, s, rest) })
	}
	failed, err := fl.awaitUploads(ctx, ahead)
	if wg.Wait(); err != nil {
		return err
	}
	if others != nil {
		return others
	}
	for _, b := range ahead {
		if u := b.Upload.(*upload); u.stored {
			b.Stored(u.name)
			fl.packed[u.name] = b
		}
	}
	return fl.putBlocks(ctx, s, failed)
}

// awaitUploads waits for the uploads of blocks, and returns the blocks that were not stored.
func (fl *flusher) awaitUploads(ctx context.Context, blocks []*journal.Block) (failed []*journal.Block, err error) {
	var running []*journal.Block
	for _, b := range blocks {
		select {
		case <-b.Upload.(*upload).done:
		default:
			running = append(running, b)
		}
	}
	for _, b := range running {
		select {
		case <-b.Upload.(*upload).done:
			fl.flushed.Add(uint64(b.Size()))
		case <-ctx.Done():
			return nil, opctx.Err(ctx, stillFlushing)
		}
	}
	for _, b := range blocks {
		if !b.Upload.(*upload).stored {
			failed = append(failed, b)
		}
	}
	return failed, nil
}

// putBlocks stores blocks of the current batch, and names them in its operations.
func (fl *flusher) putBlocks(ctx context.Context, s session.State, blocks []*journal.Block) error {
	var wg sync.WaitGroup
	var mu sync.Mutex // of fl.packed
	errc := make(chan error, len(blocks))
	for _, b := range blocks {
		if err := fl.slots.acquire(ctx); err != nil {
			errc <- err
			break
		}
		if len(errc) > 0 { // the flush has failed
			fl.slots.release()
			break
		}
		wg.Go(func() {
			defer fl.slots.release()
			buf := buffer.New(b.Size())
			put, release := fl.putter(buf)
			defer release()
			name, err := fl.store(ctx, s, put, b.AppendTo(buf.Data[:0]))
			if err != nil {
				errc <- err
				return
			}
			b.Stored(name)
			fl.progress.Step()
			fl.flushed.Add(uint64(b.Size()))
			fl.backlog.stored.Add(int64(b.Size()))
			mu.Lock()
			fl.packed[name] = b
			mu.Unlock()
		})
	}
	wg.Wait()
	close(errc)
	return <-errc
}
