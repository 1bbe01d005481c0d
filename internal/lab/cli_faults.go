package lab

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/slowdown"
	"github.com/unum-os/unum/internal/base/units"
)

// opener finds the lab that a verb is about.
type opener func() (*Lab, error)

// onNodes makes a verb's function that does f to each node of a list, when all of
// them are nodes of the lab.
func onNodes(open opener, list func(args []string) []string, f func(ctx context.Context, l *Lab, node string, args []string) error) func(*cobra.Command, []string) error {
	return verb(func(ctx context.Context, cmd *cobra.Command, args []string) error {
		l, err := open()
		if err != nil {
			return err
		}
		s, err := readState(l.dir)
		if err != nil {
			return err
		}
		nodes, err := s.pick("lab "+cmd.Name(), list(args))
		if err != nil {
			return err
		}
		for _, n := range nodes {
			if err := f(ctx, l, n.Name, args); err != nil {
				return err
			}
		}
		return nil
	})
}

func firstArg(args []string) []string { return names(args[0]) }

func allArgs(args []string) []string { return names(args...) }

// faultCommands are the verbs that do something to nodes.
func faultCommands(open opener) []*cobra.Command {
	return []*cobra.Command{
		cutCommand(open), healCommand(open), delayCommand(open), lossCommand(open), rateCommand(open),
		pauseCommand(open), resumeCommand(open), clockCommand(open), moveCommand(open), stallDiskCommand(open),
	}
}

func moveCommand(open opener) *cobra.Command {
	return &cobra.Command{
		Use: "move NODE...", Short: "Give nodes new IP addresses",
		Long: `Give nodes new IP addresses simultaneously, as a change of router or network would.
They keep their names and links. A powered-off node gets its address when it starts.`,
		Example: "  unum lab move n1\n  unum lab move n1,n2,n3",
		Args:    cobra.MinimumNArgs(1),
		RunE: verb(func(ctx context.Context, _ *cobra.Command, args []string) error {
			l, err := open()
			if err != nil {
				return err
			}
			return l.Move(ctx, names(args...)...)
		}),
	}
}

func cutCommand(open opener) *cobra.Command {
	var oneWay bool
	c := &cobra.Command{
		Use: "cut NODES [NODES]", Short: "Drop all traffic between two sets of nodes",
		Long: `Silently drop all traffic between two sets of nodes, in both directions. If only
one set is given, cut it off from all other nodes. With --one-way, drop only
traffic from the first set to the second. Cuts are cumulative.`,
		Example: "  unum lab cut n1 n2,n3\n  unum lab cut n1\n  unum lab cut --one-way n1 n2,n3     # n1 can receive but not send",
		Args:    cobra.RangeArgs(1, 2),
		RunE: verb(func(ctx context.Context, _ *cobra.Command, args []string) error {
			l, err := open()
			if err != nil {
				return err
			}
			if len(args) == 2 && len(names(args[1])) == 0 {
				return errs.E(errs.Invalid, "lab cut", "", "the second list is empty; leave it out to mean all other nodes")
			}
			if oneWay {
				return l.CutOneWay(ctx, names(args[0]), names(args[1:]...))
			}
			return l.Cut(ctx, names(args[0]), names(args[1:]...))
		}),
	}
	c.Flags().BoolVar(&oneWay, "one-way", false, "drop only traffic from the first set to the second")
	return c
}

func healCommand(open opener) *cobra.Command {
	return &cobra.Command{
		Use: "heal [NODE...]", Short: "Remove network faults and disk stalls from some or all nodes",
		Long: `Remove the cuts, delays, packet loss, rate limits and disk stalls of the named
nodes, or of all nodes. Paused nodes stay paused, and clock offsets remain.`,
		Example: "  unum lab heal\n  unum lab heal n1",
		Args:    cobra.ArbitraryArgs,
		RunE: verb(func(ctx context.Context, _ *cobra.Command, args []string) error {
			l, err := open()
			if err != nil {
				return err
			}
			nodes := names(args...)
			if len(args) > 0 && len(nodes) == 0 {
				return errs.E(errs.Invalid, "lab heal", strings.Join(args, " "), "name nodes, as in n1,n2, or none for all")
			}
			return l.Heal(ctx, nodes...)
		}),
	}
}

func delayCommand(open opener) *cobra.Command {
	return &cobra.Command{
		Use: "delay NODES TIME", Short: "Delay the network traffic of nodes",
		Long: `Delay the traffic of nodes by TIME in each direction, so a round trip gains twice
that time. The delay combines with loss and rate; 0 removes it.`,
		Example: "  unum lab delay n1 20ms\n  unum lab delay n1 0",
		Args:    cobra.ExactArgs(2),
		RunE: onNodes(open, firstArg, func(ctx context.Context, l *Lab, node string, args []string) error {
			d, err := units.ParseDuration(args[1])
			if err != nil {
				return errs.E(errs.Invalid, "lab delay", args[1], "want a duration with a unit, as in 20ms")
			}
			return l.Delay(ctx, node, d)
		}),
	}
}

func lossCommand(open opener) *cobra.Command {
	var seed uint32
	c := &cobra.Command{
		Use: "loss NODES PERCENT", Short: "Drop a percentage of the packets of nodes",
		Long: `Drop a random percentage of the packets that nodes send and receive, in each
direction. The lab's status shows the random seed. The loss combines with delay
and rate; 0 removes it.`,
		Example: "  unum lab loss n1 30%\n  unum lab loss --seed 7 n1 0.5%\n  unum lab loss n1 0",
		Args:    cobra.ExactArgs(2),
		RunE: onNodes(open, firstArg, func(ctx context.Context, l *Lab, node string, args []string) error {
			p, err := parsePercent(args[1])
			if err != nil {
				return err
			}
			return l.Loss(ctx, node, p, seed)
		}),
	}
	c.Flags().Uint32Var(&seed, "seed", 0, "random seed, to repeat a loss pattern; 0 picks a new seed")
	return c
}

// parsePercent reads 30% or 0.
func parsePercent(s string) (float64, error) {
	num, ok := strings.CutSuffix(s, "%")
	p, err := strconv.ParseFloat(num, 64)
	if err != nil || !ok && p != 0 {
		return 0, errs.E(errs.Invalid, "lab loss", s, "want a percentage, as in 30%%")
	}
	return p / 100, nil
}

func rateCommand(open opener) *cobra.Command {
	return &cobra.Command{
		Use: "rate NODES RATE", Short: "Limit the bandwidth of nodes",
		Long: `Limit nodes to RATE bits per second in each direction. Up to half a second of
traffic is queued, and the excess is dropped. The limit combines with delay and
loss; 0 removes it.`,
		Example: "  unum lab rate n1 1mbit\n  unum lab rate n1 500kbit\n  unum lab rate n1 0",
		Args:    cobra.ExactArgs(2),
		RunE: onNodes(open, firstArg, func(ctx context.Context, l *Lab, node string, args []string) error {
			r, err := parseRate(args[1])
			if err != nil {
				return err
			}
			return l.Rate(ctx, node, r)
		}),
	}
}

// parseRate reads 1mbit, 1.5gbit, 9600bit, or 0.
func parseRate(s string) (int64, error) {
	if s == "0" {
		return 0, nil
	}
	for _, u := range rateUnits {
		num, ok := strings.CutSuffix(strings.ToLower(s), u.name)
		if f, err := strconv.ParseFloat(num, 64); ok && err == nil {
			if bits := f * float64(u.bits); bits >= minRate && bits <= maxRate {
				return int64(bits), nil
			}
			return 0, errs.E(errs.Invalid, "lab rate", s, "want 0 or %s to %s", formatRate(minRate), formatRate(maxRate))
		}
	}
	return 0, errs.E(errs.Invalid, "lab rate", s, "want a rate with its unit, as in 1mbit, 500kbit or 1gbit")
}

func pauseCommand(open opener) *cobra.Command {
	var daemonOnly bool
	c := &cobra.Command{
		Use: "pause NODE...", Short: "Pause nodes or their daemons, as SIGSTOP does",
		Long: `Pause all processes of nodes, or only their daemons, as SIGSTOP does. The nodes
stay powered on and connected. Commands started later with exec are not paused.`,
		Example: "  unum lab pause n1\n  unum lab pause --daemon n1",
		Args:    cobra.MinimumNArgs(1),
		RunE: onNodes(open, allArgs, func(ctx context.Context, l *Lab, node string, _ []string) error {
			return l.Pause(ctx, node, daemonOnly)
		}),
	}
	c.Flags().BoolVar(&daemonOnly, "daemon", false, "pause only the node's daemon")
	return c
}

func resumeCommand(open opener) *cobra.Command {
	return &cobra.Command{
		Use: "resume NODE...", Short: "Resume paused nodes or daemons",
		Example: "  unum lab resume n1",
		Args:    cobra.MinimumNArgs(1),
		RunE: onNodes(open, allArgs, func(ctx context.Context, l *Lab, node string, _ []string) error {
			return l.Resume(ctx, node)
		}),
	}
}

func clockCommand(open opener) *cobra.Command {
	var boot bool
	c := &cobra.Command{
		Use: "clock NODES OFFSET", Short: "Offset the clocks of nodes' daemons",
		Long: `Offset the time of day that the daemons of nodes see. With --boot, advance the
time since boot instead, as a suspend would. Other programs see the machine's
time. An offset of 0 removes the fault. A power loss keeps the time-of-day offset
and resets the boot-time offset.`,
		Example: "  unum lab clock n1 +1h\n  unum lab clock n1 -1h\n  unum lab clock --boot n1 30s\n  unum lab clock n1 0",
		Args:    cobra.ExactArgs(2),
		RunE: onNodes(open, firstArg, func(ctx context.Context, l *Lab, node string, args []string) error {
			d, err := units.ParseDuration(args[1])
			if err != nil {
				return errs.E(errs.Invalid, "lab clock", args[1], "want an offset with its unit, as in +1h, -90s or 0; at most %v", maxSkew)
			}
			return l.setClock(ctx, node, func(c *Clock) {
				if boot {
					c.Boot = d
				} else {
					c.Wall = d
				}
			})
		}),
	}
	c.Flags().BoolVar(&boot, "boot", false, "offset the time since boot instead of the time of day")
	c.Flags().SetInterspersed(false) // -1h is no flag
	return c
}

func addCommand(open opener) *cobra.Command {
	var o AddOptions
	var witness, client, guest bool
	c := &cobra.Command{
		Use: "add", Short: "Add nodes to a lab and wait until they are healthy",
		Example: "  unum lab add\n  unum lab add --count 2 --client\n  unum lab add --count 100 --parallel --timeout 5m",
		Args:    cobra.NoArgs,
		RunE: verb(func(ctx context.Context, cmd *cobra.Command, _ []string) error {
			l, err := open()
			if err != nil {
				return err
			}
			switch {
			case witness && client:
				return errs.E(errs.Invalid, "lab add", l.name, "a node is a witness or a client, not both")
			case guest && (witness || client):
				return errs.E(errs.Invalid, "lab add", l.name, "a compute-only node is neither a witness nor a client")
			case guest:
				o.Kind = Guest
			case witness:
				o.Kind = Witness
			case client:
				o.Kind = Client
			}
			if o.Count < 1 {
				return errs.E(errs.Invalid, "lab add", l.name, "%d nodes: want 1 to %d", o.Count, MaxNodes)
			}
			if o.Timeout <= 0 {
				return errs.E(errs.Invalid, "lab add", l.name, "the timeout must be positive")
			}
			if o.Root == "" && cmd.Flags().Changed("root") {
				return errs.E(errs.Invalid, "lab add", l.name, "--root names no directory")
			}
			o.Progress = cmd.ErrOrStderr()
			added, err := l.Add(ctx, o)
			if len(added) > 0 {
				fmt.Fprintln(cmd.OutOrStdout(), strings.Join(added, " "))
			}
			return err
		}),
	}
	f := c.Flags()
	f.IntVar(&o.Count, "count", 1, "number of nodes to add")
	f.BoolVar(&guest, "no-store", false, "add compute-only nodes")
	f.BoolVar(&witness, "witness", false, "add a witness, which votes but stores no files")
	f.BoolVar(&client, "client", false, "add clients, which only use the cluster")
	f.StringVar(&o.Root, "root", "", "use `DIR` as the nodes' root directory, without modifying it")
	f.BoolVar(&o.Parallel, "parallel", false, "join all nodes at once; their node IDs are then assigned in arbitrary order")
	f.BoolVar(&o.NoJoin, "no-join", false, "only power the machines on, so that you can run unum join there yourself")
	f.BoolVar(&o.NoWait, "no-wait", false, "do not wait until the new nodes are healthy")
	f.Var(units.DurationFlag(&o.Timeout, slowdown.Timeout(defaultTimeout)), "timeout", "give up after this time")
	return c
}

func wipeCommand(open opener) *cobra.Command {
	return &cobra.Command{
		Use: "wipe NODE...", Short: "Power off nodes and erase their disks",
		Long: `Power off nodes and erase their disks. At their next start, they join the cluster
as new machines with their old addresses.`,
		Example: "  unum lab wipe n2 && unum lab start n2",
		Args:    cobra.MinimumNArgs(1),
		RunE: verb(func(ctx context.Context, _ *cobra.Command, args []string) error {
			l, err := open()
			if err != nil {
				return err
			}
			return l.Wipe(ctx, names(args...)...)
		}),
	}
}

func logsCommand(open opener) *cobra.Command {
	var follow bool
	c := &cobra.Command{
		Use: "logs NODE", Short: "Print the log of a node's init and daemon",
		Example: "  unum lab logs n2\n  unum lab logs -f n2",
		Args:    cobra.ExactArgs(1),
		RunE: verb(func(ctx context.Context, cmd *cobra.Command, args []string) error {
			l, err := open()
			if err != nil {
				return err
			}
			err = l.Logs(ctx, args[0], cmd.OutOrStdout(), follow)
			if ctx.Err() != nil && errors.Is(err, ctx.Err()) {
				return errQuiet
			}
			return err
		}),
	}
	c.Flags().BoolVarP(&follow, "follow", "f", false, "follow the log until interrupted or the lab is removed")
	return c
}
