package cli

import (
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/lab/placesim"
)

const (
	maxSimNodes   = 1000   // nodes of unum sim storage: as many as can store blocks
	maxSimVolumes = 65_536 // its volumes: as many as a cluster can have
	maxSimFiles   = 1e12   // its files: their bytes must not overflow
)

func simStorageCommand() *cobra.Command {
	var cfg placesim.Config
	var asJSON bool
	cmd := &cobra.Command{
		Use: "storage", Short: "Simulate the placement of volumes, idle traffic and failover in a large cluster", Args: cobra.NoArgs,
		Long: `Run the daemon's own rules for placement, balancing and liveness on a simulated cluster. No cluster
is needed or affected. The default size takes a minute or two and 4 GiB of memory.

The cluster grows to its size, and then a node and a failure domain fail and return. Each row of
the first table shows the state once nothing moves any more. STOPPED counts the volumes without a
majority. MOVED, COPIED and TIME are for replicas of metadata, copied at 100 MB/s into each node.
REPLICAS and LARGEST give their number and the most metadata on one node. BLOCKS is the part of
all copies of file content that moves.

Every volume then elects a leader, and the leaders are balanced. The second table has the messages
that an idle node sends in a second. The third says how long the volumes of failed nodes have no
leader, on a network without delay.`,
		Example: "  unum sim storage\n  unum sim storage --nodes 12 --domains 3 --volumes 200 --files 50000000",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !cmd.Flags().Changed("domains") {
				cfg.Domains = min(cfg.Domains, cfg.Nodes)
			}
			switch {
			case cfg.Nodes < 3 || cfg.Nodes > maxSimNodes:
				return refuse(cmd, "--nodes %d: want from 3 to %d", cfg.Nodes, maxSimNodes)
			case cfg.Domains < 2 || cfg.Domains > cfg.Nodes:
				return refuse(cmd, "--domains %d: want from 2 to the number of nodes", cfg.Domains)
			case cfg.Volumes < 1 || cfg.Volumes > maxSimVolumes:
				return refuse(cmd, "--volumes %d: want from 1 to %d", cfg.Volumes, maxSimVolumes)
			case cfg.Files > maxSimFiles:
				return refuse(cmd, "--files %d: want at most %d", cfg.Files, uint64(maxSimFiles))
			}
			report, err := placesim.Run(cmd.Context(), cfg)
			if err != nil {
				return err
			}
			if asJSON {
				return cmdenv.JSON(os.Stdout, report)
			}
			return printStorageReport(os.Stdout, report)
		},
	}
	cmd.Flags().IntVar(&cfg.Nodes, "nodes", 1000, "the number of storage nodes")
	cmd.Flags().IntVar(&cfg.Domains, "domains", 40, "the number of failure domains, which are equally large")
	cmd.Flags().IntVar(&cfg.Volumes, "volumes", 10_000, "the number of volumes")
	cmd.Flags().Uint64Var(&cfg.Files, "files", 1e9, "the number of files; the n-th largest volume has 1/n as many as the largest")
	cmd.Flags().BoolVar(&cfg.Fresh, "fresh", false, "begin with all nodes, and skip the events that move replicas")
	cmd.Flags().Uint64Var(&cfg.Seed, "seed", 1, "the random seed")
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	return cmd
}

func printStorageReport(out io.Writer, r placesim.Report) error {
	w := table.New(out)
	fmt.Fprintln(w, "EVENT\tNODES\tSTOPPED\tMOVED\tCOPIED\tTIME\tREPLICAS\tLARGEST\tBLOCKS")
	for _, e := range r.Events {
		fmt.Fprintf(w, "%s\t%d\t%d\t%d\t%s\t%.0f s\t%d-%d\t%s\t%.2f %%\n", e.Event, e.Nodes, e.Stopped, e.Moved, units.Bytes(e.MovedBytes),
			e.Seconds, e.Fewest, e.Most, units.Bytes(e.MostBytes), 100*e.MovedBlocks)
	}
	if err := w.Flush(); err != nil {
		return err
	}
	fmt.Fprintf(out, "\nEach node leads %d-%d volumes.\n\n", r.FewestLeaders, r.MostLeaders)
	w = table.New(out)
	fmt.Fprintln(w, "MESSAGES\tMEAN\tBUSIEST")
	for _, t := range r.Idle {
		fmt.Fprintf(w, "%s\t%.1f\t%.1f\n", t.Kind, t.Mean, t.Busiest)
	}
	if err := w.Flush(); err != nil {
		return err
	}
	fmt.Fprintln(out)
	w = table.New(out)
	fmt.Fprintln(w, "FAILOVER\tVOLUMES\tTIME")
	for _, f := range r.Failovers {
		fmt.Fprintf(w, "%s\t%d\t%.1f s\n", f.Event, f.Volumes, f.Seconds)
	}
	return w.Flush()
}
