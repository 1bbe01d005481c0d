package rollback

import (
	"context"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// A request may have pages of its file locked while a log is written for it. The file's recall is then deferred, so that whoever
// wants the file waits for the log too. Only a mapped page cannot wait while the session is in doubt, because neither that
// session nor the next one continues before the pages are free.

const (
	// pagesWait is how long logs hold up the emptying of a file's pages before its recall is deferred, or mapped pages go ahead.
	pagesWait = 2 * time.Second
	// pagesLook is how often a request that waits for a log looks whether it holds that up.
	pagesLook = 50 * time.Millisecond
)

var (
	errWanted = errs.E(errs.IO, "", "", "writing the checkpoint's log took too long during an outage")
	errLost   = errs.E(errs.IO, "", "", "the node has lost its session with the volume")
)

// awaitLog runs f, which writes logs for a request on ino. f runs apart from the request, so a signal does not end
// it. The wait ends early with errLost. back marks the write-back of a mapped page, which gets errWanted instead of
// waiting for a session that is in doubt.
func (t *Tree) awaitLog(req vfs.Request, ino ids.Inode, back bool, f func(context.Context) error) error {
	wanted := func(s client.Standing) bool { return back && !s.Sure && s.Wanted > pagesWait }
	if s := t.client.Standing(ino); !s.Lost && wanted(s) { // there may be thousands more of them
		return errWanted
	}
	var release func()
	err := t.await(req, ino, func(s client.Standing) bool {
		if release == nil && s.Wanted > pagesWait {
			release = t.client.Withhold(ino)
		}
		return wanted(s)
	}, f)
	if release != nil {
		release()
	}
	return err
}

// awaitMark returns an inode's mark. Asking for it takes one request to the leader and concerns no log, so only errLost
// ends the wait early.
func (t *Tree) awaitMark(req vfs.Request, ino ids.Inode) ([]byte, error) {
	mark, known := t.client.KnownTag(ino, markName)
	if known {
		return mark, nil
	}
	loaded := make(chan []byte, 1)
	err := t.await(req, ino, func(client.Standing) bool { return false }, func(ctx context.Context) error {
		mark, err := t.client.Tag(ctx, ino, markName)
		loaded <- mark
		return err
	})
	if err != nil {
		return nil, err
	}
	return <-loaded, nil
}

// await runs f apart from the request, until it returns, the inode's lease is lost, or wanted is true.
func (t *Tree) await(req vfs.Request, ino ids.Inode, wanted func(client.Standing) bool, f func(context.Context) error) error {
	if t.client.Standing(ino).Lost {
		return errLost
	}
	req.Waits()
	ctx, cancel := context.WithCancel(req.Connection())
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- f(ctx) }()
	look := time.NewTicker(pagesLook)
	defer look.Stop()
	for {
		select {
		case err := <-done:
			return err
		case <-look.C:
			if s := t.client.Standing(ino); s.Lost {
				return errLost
			} else if wanted(s) {
				return errWanted
			}
		}
	}
}

// retryLog reports a change of ino that did not wait for the logs. It retries f in the background until f succeeds or
// the session of epoch is lost, and the change with it. At most one retry loop runs per key.
func (t *Tree) retryLog(req vfs.Request, key any, ino ids.Inode, epoch uint64, f func(context.Context) error) {
	if _, does := t.behind.LoadOrStore(key, nil); does {
		return
	}
	go func(ctx context.Context) {
		defer t.behind.Delete(key)
		for ; ctx.Err() == nil; time.Sleep(pagesLook) {
			if s := t.client.Standing(ino); s.Epoch != epoch || s.Sure && f(ctx) == nil {
				return
			}
		}
	}(req.Connection())
}
