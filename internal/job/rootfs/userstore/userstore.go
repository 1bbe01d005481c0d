// Package userstore finds the calling user's image store, and fills it from registries. It runs in the user's command.
package userstore

import (
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"golang.org/x/term"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/rootfs/image"
	"github.com/unum-os/unum/internal/job/rootfs/registry"
)

// progressEvery is the least pause between two updates of a download's progress line.
const progressEvery = 200 * time.Millisecond

// Store is a user's images for one processor.
type Store struct {
	Dir       string
	Processor string
	Registry  registry.Options
	Progress  io.Writer // may be nil
	Deferred  Deferred  // if set, Pull moves no name until Deferred.Publish, but Find knows the new meaning
}

// Dir asks the daemon for the directory of the caller's images.
func Dir(ctx context.Context) (string, error) {
	c, err := socket.Dial(ctx, socket.Path())
	if err != nil {
		return "", err
	}
	defer c.Close()
	store, err := c.Call(ctx, jobapi.VerbImages, nil)
	return string(store), err
}

// Ref returns a reference in full, as the store keeps it.
func Ref(name string) (string, error) {
	c, err := registry.New(name, registry.Options{})
	if err != nil {
		return "", err
	}
	return c.Ref(), nil
}

// Find returns the directory of a stored image, or "".
func (s *Store) Find(name string) string {
	ref, err := Ref(name)
	if err != nil {
		return ""
	}
	if dir := s.Deferred[tag{ref, s.Processor}]; dir != "" {
		return dir
	}
	return image.Find(s.Dir, ref, s.Processor)
}

// Tag gives a stored image a name.
func (s *Store) Tag(ctx context.Context, dir, name string) error {
	ref, err := Ref(name)
	if err != nil {
		return err
	}
	return errs.Wrap(image.Tag(ctx, dir, ref), "tag", ref)
}

// Complete fetches what an image of an earlier release lacks.
func (s *Store) Complete(ctx context.Context, dir, name string) error {
	src, err := registry.New(name, s.Registry)
	if err != nil || !image.Outdated(dir) {
		return err
	}
	return image.Complete(ctx, src, dir, src.Ref(), s.Processor)
}

// Pull asks the registry what a name means now, stores that image, and returns its directory.
func (s *Store) Pull(ctx context.Context, name string) (string, error) {
	src, err := registry.New(name, s.Registry)
	if err != nil {
		return "", err
	}
	if s.Progress == nil {
		return s.pull(ctx, src, src.Ref(), func(image.Progress) {})
	}
	const clearLine = "\r\x1b[K"
	f, terminal := s.Progress.(*os.File)
	if terminal = terminal && term.IsTerminal(int(f.Fd())); terminal {
		defer fmt.Fprint(s.Progress, clearLine)
	}
	fmt.Fprintf(s.Progress, "unum: pulling %s\n", src.Ref())
	var shown time.Time
	return s.pull(ctx, src, src.Ref(), func(p image.Progress) {
		switch {
		case terminal && (p.Unpacking || time.Since(shown) > progressEvery):
			shown = time.Now()
			fmt.Fprint(s.Progress, clearLine, describe(p))
		case p.Unpacking:
			fmt.Fprintln(s.Progress, describe(p))
		}
	})
}

func describe(p image.Progress) string {
	if p.Layer == 0 {
		return "waiting for other pulls of this image"
	}
	verb := "downloading"
	if p.Unpacking {
		verb = "unpacking"
	}
	return fmt.Sprintf("%s layer %d of %d; %s of %s received", verb, p.Layer, p.Layers, units.Bytes(uint64(p.Bytes)), units.Bytes(uint64(p.Total)))
}

// Freshness says when Get asks the registry about a stored image.
type Freshness uint8

// The degrees of freshness, in rising order.
const (
	Stored        Freshness = iota // never
	FreshIfOnline                  // always, but the stored image will do if the registry fails
	Fresh                          // always
)

// Get returns the directory of an image, and pulls a missing one. It never replaces a loaded or built image, whose
// name may be a stranger's in the registry.
func (s *Store) Get(ctx context.Context, name string, f Freshness) (string, error) {
	old := s.Find(name)
	if old != "" && (f == Stored || strings.Contains(name, "@")) {
		return old, nil
	} else if origin := image.Origin(old); old != "" && origin != "" {
		s.Say("%s was %s here, so it is not pulled; unum image pull would replace it", name, origin)
		return old, nil
	}
	dir, err := s.Pull(ctx, name)
	if err != nil && old != "" && f == FreshIfOnline && ctx.Err() == nil {
		s.Say("warning: using the stored image: %s", errs.Line(err))
		return old, nil
	}
	return dir, err
}

// Say shows a message with the progress.
func (s *Store) Say(format string, args ...any) {
	if s.Progress != nil {
		fmt.Fprintln(s.Progress, "unum:", printable.String(fmt.Sprintf(format, args...)))
	}
}
