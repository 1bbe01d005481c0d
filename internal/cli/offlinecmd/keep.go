package offlinecmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
)

// maxShown is how many missing files a report for people names.
const maxShown = 20

func keepCommand() *cobra.Command {
	var watch bool
	cmd := &cobra.Command{
		Use:   "keep PATH...",
		Short: "Keep files on this client node for offline work",
		Long: `Fetch files and whole directories, keep them on this client node, and keep them up to date.
Their volume must allow offline work. Write ./status or ./remove for a file of that name.

With --watch, run a command instead, and keep what it and its child processes open.

Exit code: 1 if anything is missing. A watched command that fails passes on its own code.`,
		Example: "  unum keep /unum/home/thesis\n  unum keep --watch make -j8\n  unum keep status",
		Args:    cobra.MinimumNArgs(1),
		RunE: run(func(in *invocation, args []string) error {
			if watch {
				return in.watch(args)
			}
			return in.keep(args)
		}),
	}
	cmd.Flags().BoolVar(&watch, "watch", false, "run the arguments as a command, and keep what it opens")
	cmd.Flags().SetInterspersed(false)
	cmd.AddCommand(listing(&cobra.Command{
		Use:     "status",
		Short:   "Update the kept files, and show what is missing",
		Long:    "Update the kept files if the cluster is reachable, and show what is missing and why.\n\nExit code: 1 if anything is missing.",
		Example: "  unum keep status\n  unum keep status --json   # lists every watched path",
		Args:    cobra.NoArgs,
		RunE:    run(func(in *invocation, _ []string) error { return in.fetch(nil) }),
	}), &cobra.Command{
		Use:     "remove PATH...",
		Short:   "Stop keeping paths and everything below them",
		Long:    "Stop keeping paths and everything below them. No file is removed from the cluster.",
		Example: "  unum keep remove /unum/home/thesis",
		Args:    cobra.MinimumNArgs(1),
		RunE:    run((*invocation).unkeep),
	})
	return cmd
}

func (in *invocation) keep(args []string) (err error) {
	added := map[string]bool{}
	for _, typed := range args {
		err = errors.Join(err, in.keepPath(typed, added))
	}
	if len(added) == 0 {
		return err
	}
	return errors.Join(err, in.fetch(added))
}

// keepPath keeps a subtree and the way to it.
func (in *invocation) keepPath(typed string, added map[string]bool) error {
	add := func(path string, subtree bool) error {
		shared := in.shared(path)
		if shared == nil {
			return nil
		}
		_, err := in.daemon.Keep(in.ctx, &api.KeepRequest{Path: shared, Subtree: subtree})
		if err == nil {
			added[string(shared)] = true
		} else if e, ok := errors.AsType[*errs.Error](err); ok { // the daemon's path lacks the mount point
			e.Subject = path
		}
		return err
	}
	l := locate(typed)
	if l.err != nil {
		return errs.Wrap(l.err, "keep", "")
	}
	if in.shared(l.target) == nil {
		return errs.E(errs.Invalid, "keep", l.target, "it is not in %s", in.mount)
	}
	if err := add(l.target, true); err != nil {
		return err
	}
	for _, link := range l.links {
		if err := add(link, false); err != nil {
			in.incomplete("offline, use %s, because a link on the way will not work: %s", l.target, errs.Line(err))
		}
	}
	for _, dir := range l.detours {
		if err := add(dir, false); err != nil && !errs.Has(err, errs.NotSupported) { // the way out of a working directory
			return err
		}
	}
	return nil
}

func (in *invocation) unkeep(args []string) (failed error) {
	for _, typed := range args {
		l := locate(typed) // it need not exist any more
		var removed int64
		for _, path := range slices.Compact([]string{l.name, l.target}) {
			if shared := in.shared(path); shared != nil {
				r, err := in.daemon.Unkeep(in.ctx, &api.UnkeepRequest{Path: shared})
				if err != nil {
					return err
				}
				removed += r.Removed
			}
		}
		if removed == 0 {
			failed = errors.Join(failed, errs.E(errs.NotFound, "stop keeping", typed, "it is not kept, or only as part of a directory").WithRemedy("unum keep status"))
		}
	}
	return failed
}

type totals struct {
	Files        int64 `json:"files"`
	Bytes        int64 `json:"bytes"`
	Missing      int64 `json:"missing"`
	MissingBytes int64 `json:"missing_bytes"`
}

func (t *totals) add(u totals) {
	*t = totals{t.Files + u.Files, t.Bytes + u.Bytes, t.Missing + u.Missing, t.MissingBytes + u.MissingBytes}
}

type keptPath struct {
	Path    string `json:"path"`
	Subtree bool   `json:"subtree"`
	totals
}

type missingPath struct {
	Path   string `json:"path"`
	Reason string `json:"reason"`
}

// hoard is the output of keep status. Its totals count a file once for each kept path that covers it.
type hoard struct {
	Checked bool `json:"checked"`
	totals
	Paths    []keptPath    `json:"paths"`
	Problems []missingPath `json:"problems"`
}

// hoard reports on some kept paths, or on all if only is nil.
func (in *invocation) hoard(ctx context.Context, fetch bool, only map[string]bool) (hoard, error) {
	all, err := collect(in.daemon.Hoard(ctx, &api.HoardRequest{Fetch: fetch}))
	h := hoard{Checked: true, Paths: []keptPath{}, Problems: []missingPath{}}
	for _, k := range all {
		if only != nil && !only[string(k.Path)] {
			continue
		}
		t := totals{k.Files, k.Bytes, k.Missing, k.MissingBytes}
		h.add(t)
		h.Checked, h.Paths = h.Checked && k.Checked, append(h.Paths, keptPath{local(in.mount, k.Path), k.Subtree, t})
		for _, p := range k.Problems {
			h.Problems = append(h.Problems, missingPath{local(in.mount, p.Path), p.Reason})
		}
	}
	slices.SortFunc(h.Problems, func(a, b missingPath) int { return cmp.Compare(a.Path, b.Path) })
	return h, err
}

// fetch brings the hoard up to date, and prints its state.
func (in *invocation) fetch(only map[string]bool) error {
	stop := in.progress(func(ctx context.Context) (string, error) {
		h, err := in.hoard(ctx, false, only)
		return fmt.Sprintf("fetching: %s (%s) here, at least %s to go", count(h.Files, "file"), size(h.Bytes), size(h.MissingBytes)), err
	})
	h, err := in.hoard(in.ctx, true, only)
	if stop(); err != nil {
		return err
	}
	if h.Missing > 0 {
		in.code = 1
	}
	if only == nil {
		in.reportDamage()
	}
	if in.json {
		return cmdenv.JSON(in.out, h)
	}
	return in.printHoard(h)
}

func (in *invocation) printHoard(h hoard) error {
	w := table.New(in.out)
	if len(h.Paths) == 0 {
		printf(w, "Nothing is kept. Use unum keep PATH.\n")
		return w.Flush()
	}
	row := func(name string, t totals) { printf(w, "%s\t%d\t%s\t%d\n", name, t.Files, size(t.Bytes), t.Missing) }
	printf(w, "KEPT\tFILES\tSIZE\tMISSING\n")
	var singles int64
	var sum totals
	for _, k := range h.Paths {
		if k.Subtree {
			row(k.Path, k.totals)
		} else {
			singles++
			sum.add(k.totals)
		}
	}
	if singles > 0 {
		row("("+count(singles, "single path")+")", sum)
	}
	shown := h.Problems[:min(len(h.Problems), maxShown)]
	for _, p := range shown {
		printf(w, "missing: %s: %s\n", p.Path, p.Reason)
	}
	if more := h.Missing - int64(len(shown)); more > 0 {
		printf(w, "missing: %d more\n", more)
	}
	if !h.Checked {
		printf(w, "Could not check with the cluster, which may have newer files; see unum offline.\n")
	} else if in.code == 0 {
		printf(w, "These files are on this machine and up to date.\n")
	}
	return w.Flush()
}
