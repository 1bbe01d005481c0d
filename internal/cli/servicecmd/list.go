package servicecmd

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/view"
)

func listCommand(exit Exit) *cobra.Command {
	cmd := &cobra.Command{Use: "list [NAME]", Short: "List the services, or show the replicas of one", Args: cobra.MaximumNArgs(1),
		SuggestFor: []string{"status", "show", "inspect"},
		Long: `List the services. With a name, also show that service's settings, its replicas with their nodes and health,
why it waits, why it last restarted, and its last failure with the end of that replica's output.`,
		Example: "  unum service list\n  unum service list web --json"}
	asJSON := cmd.Flags().Bool("json", false, "as JSON")
	cmd.RunE = run(exit, func(in *invocation, args []string) error {
		if slices.Contains(args, "") {
			return errNoName
		}
		resp, err := in.daemon.Services.List(in.ctx, &api.ListServicesRequest{Name: strings.Join(args, ""), Output: true})
		if err != nil {
			return err
		}
		if resp.Stale {
			printf(in.errOut, "unum: too few storage nodes answer, so this may be out of date\n")
		}
		list := []view.ServiceJSON{}
		for _, s := range resp.Services {
			list = append(list, view.ToServiceJSON(s))
		}
		if *asJSON {
			e := json.NewEncoder(in.out)
			e.SetIndent("", "  ")
			return e.Encode(list)
		}
		w := table.New(in.out)
		printf(w, "NAME\tOWNER\tSTATE\tHEALTHY\tVERSION\tPORTS\tRESTARTS\tCOMMAND\n")
		for i, s := range list {
			printf(w, "%s\t%s\t%s\t%d/%d\t%d\t%s\t%d\t%s\n", s.Name, s.Owner, s.State, s.Healthy, s.Wanted, s.Version,
				cmp.Or(strings.Join(append(s.Ports, s.Hosts...), ","), "-"), s.Restarts, strings.TrimSpace(s.Image+" "+view.Command(resp.Services[i].Spec.Command)))
		}
		if len(args) > 0 {
			printDetails(w, resp.Services[0], &list[0])
		}
		err = w.Flush()
		for _, s := range list {
			for _, problem := range s.Problems {
				printf(in.errOut, "unum: warning: service %s: %s\n", s.Name, problem)
			}
		}
		return err
	})
	return cmd
}

func printDetails(w io.Writer, p *api.Service, s *view.ServiceJSON) {
	fmt.Fprintln(w)
	for _, row := range [][2]string{{"directory", s.Dir}, {"user", s.User}, {"address", s.Address}, {"health check", s.Health},
		{"mounts", strings.Join(s.Mounts, " ")}, {"volumes", strings.Join(s.Volumes, " ")},
		{"variables", strings.Join(slices.Sorted(maps.Keys(s.Env)), " ")}, {"secrets", strings.Join(s.Secrets, " ")},
		{"labels", strings.Join(s.Labels, " ")}, {"waiting", s.Waiting}} {
		if row[1] != "" {
			printf(w, "%s:\t%s\n", row[0], row[1])
		}
	}
	if len(s.Replicas) > 0 {
		printf(w, "\nJOB\tNODE\tVERSION\tSTATE\n")
	}
	for _, r := range s.Replicas {
		printf(w, "%d\t%s\t%d\t%s\n", r.Job, cmp.Or(r.Node, "-"), r.Version, strings.TrimSuffix(r.State+": "+r.Why, ": "))
	}
	if r := s.LastRestart; r != nil && (s.Failure == nil || !r.Time.Equal(s.Failure.Time)) {
		printf(w, "\nlast restart, %v ago: %s\n", max(time.Since(r.Time), 0).Round(time.Second), r.Why)
	}
	if f := s.Failure; f != nil {
		printf(w, "\nlast failure, %v ago: ", max(time.Since(f.Time), 0).Round(time.Second))
		if printFailure(w, p.Failure); f.RolledBack {
			printf(w, "version %d was rolled back\n", f.Version)
		}
	}
}

func logsCommand(exit Exit) *cobra.Command {
	cmd := &cobra.Command{Use: "logs NAME", Short: "Print the output of the replicas", Args: cobra.ExactArgs(1),
		Long:    "Print the output of the last replica that failed, and of the present ones. Each line begins with its job's ID.",
		Example: "  unum service logs web\n  unum service logs -f web"}
	follow := cmd.Flags().BoolP("follow", "f", false, "keep printing, also for later replicas, until the service is removed")
	cmd.RunE = run(exit, func(in *invocation, args []string) error {
		return in.printLogs(map[string]string{args[0]: ""}, *follow)
	})
	return cmd
}

// printLogs prints the output of services. labels maps the name of each to the start of its lines.
func (in *invocation) printLogs(labels map[string]string, follow bool) error {
	var printing sync.Mutex
	stdout, stderr := &prefixer{w: in.out}, &prefixer{w: in.errOut}
	show := func(label string, p *api.ServiceOutput) error {
		printing.Lock()
		defer printing.Unlock()
		switch stdout.label, stderr.label = label, label; p.Fd {
		case 0:
			defer printf(in.errOut, "unum: job %d: %s\n", p.Job, string(p.Data))
			return stderr.endLine()
		case 1:
			return stdout.write(p.Job, p.Data)
		}
		return stderr.write(p.Job, p.Data)
	}
	var readers errgroup.Group
	if !follow {
		readers.SetLimit(1)
	}
	for _, name := range slices.Sorted(maps.Keys(labels)) {
		readers.Go(func() error {
			pieces, err := in.daemon.Services.Logs(in.ctx, &api.ServiceLogsRequest{Name: name, Follow: follow})
			for err == nil {
				var p *api.ServiceOutput
				if p, err = pieces.Recv(); err == nil {
					err = show(labels[name], p)
				} else if err == io.EOF {
					return nil
				}
			}
			return err
		})
	}
	return cmp.Or(readers.Wait(), errors.Join(stdout.endLine(), stderr.endLine()))
}

// prefixer merges the output of jobs. A line never holds that of two.
type prefixer struct {
	w     io.Writer
	label string // precedes the job's ID
	open  uint64 // the job whose line is unfinished, or 0
}

func (p *prefixer) write(job uint64, data []byte) error {
	var out []byte
	for line := range bytes.Lines(data) {
		if p.open != job {
			if p.open != 0 {
				out = append(out, '\n')
			}
			out = fmt.Appendf(out, "%s%d | ", p.label, job)
		}
		if out, p.open = append(out, line...), job; line[len(line)-1] == '\n' {
			p.open = 0
		}
	}
	_, err := p.w.Write(out)
	return err
}

func (p *prefixer) endLine() error {
	if p.open == 0 {
		return nil
	}
	return p.write(p.open, []byte("\n"))
}
