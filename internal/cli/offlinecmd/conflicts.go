package offlinecmd

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/offline/conflict"
	"github.com/unum-os/unum/internal/fs/offline/localcopy"
)

func conflictsCommand() *cobra.Command {
	cmd := listing(&cobra.Command{
		Use:   "conflicts",
		Short: "List and resolve the conflicts of offline work",
		Long: `If this client node and the cluster have changed the same file, the cluster's version keeps its
name, and this machine's becomes a copy beside it. Either path names the conflict.`,
		Example: "  unum conflicts\n  unum conflicts resolve notes.txt --merge",
		RunE:    run((*invocation).listConflicts),
	})
	cmd.AddCommand(resolveCommand(), listing(&cobra.Command{
		Use:     "list",
		Short:   "List the unresolved conflicts",
		Example: "  unum conflicts list --json",
		Args:    cobra.NoArgs,
		RunE:    cmd.RunE,
	}), listing(&cobra.Command{
		Use:     "show PATH",
		Short:   "Explain a conflict, and compare the two versions",
		Example: "  unum conflicts show notes.txt",
		Args:    cobra.ExactArgs(1),
		RunE:    run((*invocation).showConflicts),
	}))
	return cmd
}

func resolveCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "resolve PATH...",
		Short: "Choose a version, keep both, or merge them",
		Long: `Resolve conflicts. If a path has several, name the copy. A directory without a conflict of its own
stands for all conflicts below it. A merge that is not possible changes nothing; edit the file by
hand then, and use --theirs to remove the copy. No choice removes a repository's commits.`,
		Example: "  unum conflicts resolve notes.txt --merge\n  unum conflicts resolve photo.jpg drafts/ --mine",
		Args:    cobra.MinimumNArgs(1),
	}
	flags := map[conflict.Choice]*bool{
		conflict.Mine:   cmd.Flags().Bool("mine", false, "replace the cluster's version with this machine's"),
		conflict.Theirs: cmd.Flags().Bool("theirs", false, "keep the cluster's version, and remove this machine's copy"),
		conflict.Both:   cmd.Flags().Bool("both", false, "leave all files as they are"),
		conflict.Merge:  cmd.Flags().Bool("merge", false, "combine both sides' changes to a text file"),
	}
	cmd.RunE = run(func(in *invocation, args []string) error {
		var chosen []conflict.Choice
		for choice, set := range flags {
			if *set {
				chosen = append(chosen, choice)
			}
		}
		if len(chosen) != 1 {
			return errs.E(errs.Invalid, "conflicts resolve", "", "want exactly one of --mine, --theirs, --both and --merge").WithRemedy("unum conflicts resolve --help")
		}
		return in.resolveAll(args, chosen[0])
	})
	return cmd
}

type listedConflict struct {
	conflict.Conflict
	Detail  string    `json:"detail"`
	Time    time.Time `json:"time"`
	HasBase bool      `json:"has_base"`
	id      *api.ConflictRequest
}

var explanations = map[localcopy.Kind]string{
	localcopy.BothChanged:      "changed both on this machine and in the cluster",
	localcopy.BothCreated:      "created both on this machine and in the cluster",
	localcopy.RemovedThere:     "changed or renamed on this machine, but removed in the cluster",
	localcopy.RemovedHere:      "removed on this machine, but changed in the cluster",
	localcopy.RenamedThere:     "renamed or removed on this machine, but moved elsewhere in the cluster",
	localcopy.AttributesDiffer: "given different attributes on both sides; the cluster's apply",
	localcopy.Repository:       "changed on both sides, and its files belong together",
	localcopy.GitDiverged:      "changed on both sides; it now has the commits of both",
}

func (in *invocation) conflicts() ([]listedConflict, error) {
	all, err := collect(in.daemon.Conflicts(in.ctx, &api.OfflineRequest{}))
	list := []listedConflict{}
	for _, c := range all {
		files := conflict.Conflict{Path: local(in.mount, c.Path), Copy: local(in.mount, c.Copy), Kind: localcopy.Kind(c.Kind), Suffixes: c.Suffixes}
		list = append(list, listedConflict{files, c.Detail, c.Time.AsTime(), c.HasBase, &api.ConflictRequest{Volume: c.Volume, Id: c.Id}})
	}
	return list, err
}

func (in *invocation) listConflicts([]string) error {
	list, err := in.conflicts()
	if err != nil {
		return err
	}
	if in.json {
		return cmdenv.JSON(in.out, list)
	}
	w := table.New(in.out)
	if len(list) == 0 {
		printf(w, "No conflicts.\n")
	} else {
		printf(w, "PATH\tKIND\tTHIS MACHINE'S COPY\n")
	}
	for _, c := range list {
		printf(w, "%s\t%s\t%s\n", c.Path, c.Kind, cmp.Or(c.Copy, "-"))
	}
	if len(list) > 0 {
		printf(w, "\nUse unum conflicts show PATH to compare the versions, and unum conflicts resolve PATH to choose.\n")
	}
	return w.Flush()
}

func (in *invocation) showConflicts(args []string) error {
	list, err := in.conflicts()
	if err == nil {
		list, err = named(list, args[0])
	}
	if err != nil {
		return err
	}
	if in.json {
		return cmdenv.JSON(in.out, list)
	}
	for _, c := range list {
		printf(in.out, "%s was %s (found %s).\n", c.Path, explanations[c.Kind], c.Time.Local().Format(time.DateTime))
		if c.Detail != "" {
			printf(in.out, "Note: %s.\n", c.Detail)
		}
		if len(c.Suffixes) > 0 {
			printf(in.out, "It is a database: the files that end in %s belong to it.\n", strings.Join(c.Suffixes, ", "))
		}
		if c.Copy == "" || c.Kind == localcopy.GitDiverged {
			continue
		}
		printf(in.out, "theirs: %s (%s)\nmine:   %s (%s)\n", c.Path, conflict.Describe(c.Path), c.Copy, conflict.Describe(c.Copy))
		if diff, err := c.Diff(in.ctx); err != nil {
			printf(in.out, "Not compared: %s.\n", errs.Line(err))
		} else {
			fmt.Fprint(in.out, cmp.Or(printableText(string(diff)), "Their contents are equal.\n"))
		}
	}
	return nil
}

// resolveAll changes nothing if a path names no conflict. Otherwise it resolves all that it can, directories last.
func (in *invocation) resolveAll(paths []string, choice conflict.Choice) error {
	all, err := in.conflicts()
	if err != nil {
		return err
	}
	byPath, err := selected(all, paths)
	if err != nil {
		return err
	}
	rest := matching(all, func(c listedConflict) bool { return byPath[c.Path] == nil })
	var first error
	for _, path := range slices.Backward(slices.Sorted(maps.Keys(byPath))) {
		if err := in.ctx.Err(); err != nil {
			return err
		}
		err := in.resolve(byPath[path], choice)
		if first = cmp.Or(first, errs.Wrap(err, "resolve", path)); err != nil && len(byPath) > 1 {
			printf(in.out, "Not resolved: %s: %s.\n", path, errs.Line(err))
		} else if err == nil && len(below(rest, path)) > 0 {
			printf(in.out, "There are more conflicts below it. Repeat the command to resolve them too.\n")
		}
	}
	return first
}

// resolve resolves the conflicts of one path.
func (in *invocation) resolve(list []listedConflict, choice conflict.Choice) error {
	ambiguous := func(c listedConflict) bool {
		return c.Copy != "" && (c.Kind != localcopy.GitDiverged || choice != conflict.Theirs)
	}
	if len(list) > 1 && choice != conflict.Both && slices.ContainsFunc(list, ambiguous) {
		return errs.E(errs.Invalid, "", "", "the path has %d conflicts", len(list)).WithRemedy("name one by its copy, as unum conflicts lists them")
	}
	for _, c := range list {
		c.Note = func(text string) { printf(in.out, "%s.\n", text) }
		err := c.Resolve(in.ctx, choice, func() (base []byte, _ error) {
			chunks, err := collect(in.daemon.Base(in.ctx, c.id))
			for _, m := range chunks {
				base = append(base, m.Data...)
			}
			return base, err
		})
		if err != nil {
			return err
		}
		if _, err := in.daemon.Resolved(in.ctx, c.id); err != nil {
			return errs.E(errs.ClassOf(err), "", "", "the files are resolved, but the conflict is still listed: %w", err).WithRemedy("repeat the command with --both")
		}
		printf(in.out, "Resolved %s.\n", c.Path)
	}
	return nil
}
