package offlinecmd

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
)

func offlineCommand() *cobra.Command {
	cmd := listing(&cobra.Command{
		Use:     "offline",
		Short:   "Show and send the changes that wait on this client node",
		Example: "  unum offline\n  unum offline sync",
		RunE:    run((*invocation).listChanges),
	})
	var yes bool
	discard := &cobra.Command{
		Use:     "discard VOLUME",
		Short:   "Drop a volume's waiting changes permanently",
		Example: "  unum offline discard home",
		Args:    cobra.ExactArgs(1),
		RunE:    run(func(in *invocation, args []string) error { return in.discard(args[0], yes) }),
	}
	discard.Flags().BoolVar(&yes, "yes", false, "do not ask")
	cmd.AddCommand(discard, listing(&cobra.Command{
		Use:     "list",
		Short:   "Show each volume's state and the waiting changes",
		Example: "  unum offline list --json",
		Args:    cobra.NoArgs,
		RunE:    cmd.RunE,
	}), &cobra.Command{
		Use:     "sync",
		Short:   "Wait until the cluster has all changes",
		Long:    "Send the waiting changes now, including refused ones, and fail if any cannot be sent.\nA conflict is not a failure, because the cluster then has both versions.",
		Example: "  unum offline sync",
		Args:    cobra.NoArgs,
		RunE:    run((*invocation).sync),
	}, &cobra.Command{
		Use:   "export FILE",
		Short: "Save the changed files as a tar archive",
		Long: `Save the files with waiting changes as a tar archive that only you can read. FILE must be new
and outside /unum; - is standard output. The archive does not record removals.`,
		Example: "  unum offline export /var/tmp/unsent.tar\n  unum offline export - | tar t",
		Args:    cobra.ExactArgs(1),
		RunE:    run(func(in *invocation, args []string) error { return errs.Wrap(in.export(args[0]), "export to", args[0]) }),
	})
	return cmd
}

type change struct {
	Action  string `json:"action"`
	Path    string `json:"path"`
	From    string `json:"from"`
	Bytes   int64  `json:"bytes"`
	Refused string `json:"refused"`
}

// reportDamage says that a result may be incomplete.
func (in *invocation) reportDamage() {
	for _, text := range in.state.Damage {
		in.incomplete("%s", text)
	}
}

func (in *invocation) listChanges([]string) error {
	all, err := collect(in.daemon.Changes(in.ctx, &api.OfflineRequest{}))
	if err != nil {
		return err
	}
	defer in.reportDamage()
	summary, changes := summarize(in.state), []change{}
	for _, c := range all {
		changes = append(changes, change{c.Action, local(in.mount, c.Path), local(in.mount, c.From), c.Bytes, c.Refused})
	}
	if in.json {
		return cmdenv.JSON(in.out, map[string]any{"volumes": summary, "changes": changes})
	}
	w := table.New(in.out)
	if len(summary) == 0 {
		printf(w, "No volume allows offline work. On a server node, run: sudo unum volume set NAME --offline yes\n")
	}
	summary.Print(w)
	for _, c := range changes {
		printf(w, "  %s\t", c.Action)
		if c.From != "" {
			printf(w, "%s -> ", c.From)
		}
		if printf(w, "%s", c.Path); c.Refused != "" {
			printf(w, " (refused: %s)", c.Refused)
		}
		printf(w, "\n")
	}
	return w.Flush()
}

func (in *invocation) sync([]string) error {
	stop := in.progress(func(ctx context.Context) (string, error) {
		state, err := volumes(ctx, in.daemon)
		return "sending: " + summarize(state).Total().Waiting() + " to go", err
	})
	_, failed := in.daemon.Sync(in.ctx, &api.OfflineRequest{})
	stop()
	if in.reportDamage(); failed == nil && in.code == 0 {
		printf(in.out, "The cluster has all changes.\n")
	}
	state, err := volumes(in.ctx, in.daemon)
	if n := summarize(state).Total().Conflicts; n > 0 {
		printf(in.out, "%s to resolve: see unum conflicts.\n", count(n, "conflict"))
	}
	return cmp.Or(failed, err)
}

func (in *invocation) export(name string) error {
	defer in.reportDamage()
	if name == "-" {
		if isTerminal(in.out) {
			return errs.E(errs.Invalid, "", "", "standard output is a terminal")
		}
		return in.writeArchive(in.out)
	}
	l := locate(name)
	if l.name == "" {
		return l.err
	}
	if in.shared(l.name) != nil {
		return errs.E(errs.Invalid, "", "", "in %s the archive would be one more waiting change", in.mount).WithRemedy("name a file on a local disk")
	}
	if _, err := os.Lstat(l.name); err == nil { // an earlier export may be the only copy of discarded changes
		return errs.E(errs.Exists, "", "", "the file exists")
	}
	dir, err := os.Open(filepath.Dir(l.name))
	if err != nil {
		return err
	}
	defer dir.Close()
	f, err := os.CreateTemp(dir.Name(), ".unum-export-")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	if err := errors.Join(in.writeArchive(f), f.Sync(), f.Close()); err != nil {
		return err
	}
	if err := os.Rename(f.Name(), l.name); err != nil {
		return err
	}
	return dir.Sync()
}

func (in *invocation) writeArchive(w io.Writer) error {
	stream, err := in.daemon.Export(in.ctx, &api.OfflineRequest{})
	for err == nil {
		var m *api.OfflineData
		if m, err = stream.Recv(); err == io.EOF {
			return nil
		} else if err == nil {
			_, err = w.Write(m.Data)
		}
	}
	return err
}

func (in *invocation) discard(name string, yes bool) error {
	const op = "discard the changes in volume"
	summary := summarize(in.state)
	i, err := findVolume(in.state.Volumes, name)
	switch {
	case err != nil:
		return errs.Wrap(err, op, name)
	case yes:
	case !isTerminal(os.Stdin):
		return errs.E(errs.Invalid, op, name, "%s would be lost", summary[i].Waiting()).WithRemedy("unum offline export FILE to save them, then add --yes")
	case !in.confirm("Permanently discard " + summary[i].Waiting() + " in volume " + name + "?"):
		return errs.E(errs.Interrupted, op, name, "not confirmed")
	}
	_, err = in.daemon.Discard(in.ctx, &api.DiscardRequest{Volume: &in.state.Volumes[i].Id})
	if err == nil {
		printf(in.out, "Discarded %s in volume %s.\n", summary[i].Waiting(), name)
	}
	return err
}

// findVolume returns the index of the volume with a name or a number. Deleted volumes can share a name with a later one,
// and the name then means the one with changes.
func findVolume(volumes []*api.OfflineVolume, name string) (int, error) {
	found := slices.IndexFunc(volumes, func(v *api.OfflineVolume) bool { return fmt.Sprint(v.Id) == name })
	var changed []string
	for i, v := range volumes {
		if v.Name != name && (v.FormerName != name || name == "") {
			continue
		}
		if len(changed) == 0 {
			found = i
		}
		if v.Changes > 0 && v.FormerName != "" {
			changed = append(changed, fmt.Sprint(v.Id, " (deleted)"))
		} else if v.Changes > 0 {
			changed = append(changed, fmt.Sprint(v.Id))
		}
	}
	switch {
	case found < 0:
		return 0, errs.E(errs.NotFound, "", "", "this machine has no copy of such a volume").WithRemedy("unum offline")
	case len(changed) > 1:
		return 0, errs.E(errs.Invalid, "", "", "several volumes of that name have changes").WithRemedy("give a number instead: %s", strings.Join(changed, ", "))
	}
	return found, nil
}

func (in *invocation) confirm(question string) bool {
	printf(in.errOut, "%s [y/N] ", question)
	answer := make(chan string, 1)
	go func() { // a signal does not interrupt the read
		line, _ := bufio.NewReader(os.Stdin).ReadString('\n') // no answer means no
		answer <- strings.ToLower(strings.TrimSpace(line))
	}()
	select {
	case a := <-answer:
		return a == "y" || a == "yes"
	case <-in.ctx.Done():
		return false
	}
}
