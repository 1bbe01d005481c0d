package publishcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/net/netutil"
	"golang.org/x/term"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/published"
	"github.com/unum-os/unum/internal/gateway/httpfs"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// Fetch returns unum fetch.
func Fetch() *cobra.Command {
	cmd := &cobra.Command{
		Use: "fetch NAME [PATH]", Short: "Get published content by its name", Args: cobra.MaximumNArgs(2),
		Long: `Find the content of a name from unum publish, verify it, and create PATH. Without PATH, a file goes
to standard output. The command searches this cluster's volumes, then its mirrors, and then the
volumes of other sites.

With --listen it serves http://ADDRESS/NAME instead, without a login. It offers only what everybody
may read in the volumes of --from.`,
		Example: "  unum fetch sha256:HASH model.bin\n  unum fetch --listen :8080 --from /unum/data",
	}
	from := cmd.Flags().StringArray("from", nil, "search only the volume that is mounted at `DIR`; may be repeated")
	listen := cmd.Flags().String("listen", "", "serve HTTP at this `ADDRESS`")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		ctx, finder := cmd.Context(), &published.Finder{Volumes: search(*from, false), Public: *listen != ""}
		for i, dir := range *from {
			absolute, _ := filepath.Abs(dir) // after a failure it is empty, which fails too
			if _, err := os.Stat(absolute); err != nil {
				return err
			}
			(*from)[i], _ = filepath.EvalSymlinks(absolute)
		}
		switch {
		case finder.Public && (len(args) > 0 || len(*from) == 0):
			return errors.New("--listen needs --from, and takes no name")
		case finder.Public:
			if err := refuseRestricted(ctx, *from); err != nil {
				return err
			}
			return serve(ctx, *listen, unlessRestricted(ctx, *from, finder))
		case len(args) == 0:
			return errors.New("give a name that unum publish has printed")
		}
		name, err := published.ParseName(args[0])
		if err != nil {
			return err
		}
		if len(*from) == 0 {
			all, err := mountedVolumes(ctx, false)
			if err != nil {
				return errs.E(errs.Unavailable, "list the volumes", "", "%s", errs.Line(err)).WithRemedy("add --from DIR, which needs no daemon")
			}
			for _, v := range all {
				*from = append(*from, string(v.Mount))
			}
			finder.Volumes = search(*from, true)
		}
		if len(args) == 2 && args[1] != "-" {
			return finder.Fetch(ctx, name, args[1])
		}
		return write(ctx, cmd.OutOrStdout(), finder, name)
	}
	return cmd
}

// refuseRestricted keeps volumes that require labels from unknown clients.
func refuseRestricted(ctx context.Context, dirs []string) error {
	all, err := mountedVolumes(ctx, true)
	for _, v := range slices.DeleteFunc(all, func(v *api.Volume) bool { return v.Require == "" }) {
		root, _ := os.Stat(string(v.Mount))
		if slices.ContainsFunc(dirs, func(dir string) bool { info, _ := os.Stat(dir); return os.SameFile(info, root) }) {
			return errs.E(errs.Unauthorized, "", "", "volume %s requires %s, which --listen cannot check", v.Name, v.Require)
		}
	}
	return err
}

// policyEvery is how soon --listen notices a new requirement.
const policyEvery = time.Second

// unlessRestricted repeats refuseRestricted for as long as h serves.
func unlessRestricted(ctx context.Context, dirs []string, h http.Handler) http.HandlerFunc {
	var mu sync.Mutex
	var checked time.Time
	var refusal error
	check := func() error {
		mu.Lock()
		defer mu.Unlock()
		if time.Since(checked) > policyEvery {
			ctx, cancel := context.WithTimeout(ctx, idleLimit)
			defer cancel()
			err := refuseRestricted(ctx, dirs)
			if err != nil && refusal == nil {
				fmt.Fprintln(os.Stderr, "unum: refusing requests:", errs.Line(err))
			}
			refusal, checked = err, time.Now()
		}
		return refusal
	}
	return func(w http.ResponseWriter, r *http.Request) {
		if check() != nil {
			http.Error(w, "the data policy forbids this, or cannot be read", http.StatusServiceUnavailable)
			return
		}
		h.ServeHTTP(w, r)
	}
}

// search yields some volumes, and with remote then those of other sites. It asks no site before it must.
func search(volumes []string, remote bool) func(yield func(string, error) bool) {
	return func(yield func(string, error) bool) {
		for _, dir := range volumes {
			if !yield(dir, nil) {
				return
			}
		}
		if !remote {
			return
		}
		linked, _ := filepath.Glob(jobapi.Tree + "@/sites/*") // a laptop has none
		for _, site := range linked {
			offered, err := os.ReadDir(site)
			if err != nil && !yield("", err) {
				return
			}
			for _, v := range offered {
				if !yield(filepath.Join(site, v.Name()), nil) {
					return
				}
			}
		}
	}
}

func write(ctx context.Context, out io.Writer, finder *published.Finder, name published.Name) error {
	if name.IsDir || term.IsTerminal(1) {
		return errs.E(errs.Invalid, "", "", "a PATH to create is missing")
	}
	content, err := finder.Open(ctx, name)
	if err != nil {
		return err
	}
	defer content.Close()
	done := make(chan error, 1)
	go func() { // a signal does not interrupt the writing
		_, err := io.Copy(out, content)
		done <- err
	}()
	select {
	case err = <-done:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

const (
	// maxConnections bounds the memory of --listen, which needs a MiB or two for each.
	maxConnections = 256
	// idleLimit is how long a connection may be without a request.
	idleLimit = 30 * time.Second
)

func serve(ctx context.Context, address string, h http.Handler) error {
	l, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	s := &http.Server{ReadHeaderTimeout: idleLimit, IdleTimeout: idleLimit, MaxHeaderBytes: 16 << 10, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		t := httpfs.Begin(w, r) // it ends a transfer that stalls
		defer t.End()
		h.ServeHTTP(t, r)
	})}
	defer context.AfterFunc(ctx, func() { s.Close() })()
	if err := s.Serve(netutil.LimitListener(l, maxConnections)); ctx.Err() == nil {
		return err
	}
	return nil
}
