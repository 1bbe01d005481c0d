// Package vmcmd implements the subcommand vm.
package vmcmd

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/view"
)

const (
	// hintAfter is how long a stop waits in silence.
	hintAfter = 5 * time.Second
)

// Command returns the subcommand.
func Command() *cobra.Command {
	cmd := &cobra.Command{Use: "vm", Short: "Run virtual machines that outlive their hosts",
		Long: `A virtual machine is a QEMU guest with its disk in /unum. It runs as a job, so unum migrate, unum drain and the
balancer move it while it runs. If its node fails, it boots on another.`,
		Example: "  unum vm create dev --disk /unum/dev.qcow2 --cpus 2 --mem 2G --ssh-key ~/.ssh/id_ed25519.pub --port 2222:22\n  unum vm console dev"}
	cmd.AddCommand(listCommand(), startCommand(), stopCommand(), removeCommand(), consoleCommand(), screenCommand(), setCommand())
	for _, sub := range cmd.Commands() {
		sub.ValidArgsFunction = names
	}
	cmd.AddCommand(createCommand())
	return cmd
}

// run connects a subcommand to the daemon. name is its only argument, if it has one.
func run(f func(cmd *cobra.Command, vms api.VMsClient, name string) error) func(*cobra.Command, []string) error {
	return withDaemon(func(cmd *cobra.Command, c *api.Client, name string) error { return f(cmd, c.VMs, name) })
}

// withDaemon is run for a subcommand that needs other parts of the API too.
func withDaemon(f func(cmd *cobra.Command, c *api.Client, name string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) > 0 && args[0] == "" {
			return errs.E(errs.Invalid, "", "", "the virtual machine's name is empty")
		}
		return cmdenv.Connect(cmd.Context(), func(c *api.Client) error { return f(cmd, c, api.Text(strings.Join(args, ""))) })
	}
}

var names = cmdenv.CompleteFirst(func(ctx context.Context, c *api.Client) (out []cobra.Completion, err error) {
	resp, err := c.VMs.List(ctx, &api.ListVMsRequest{})
	for _, m := range resp.GetMachines() {
		out = append(out, cobra.CompletionWithDesc(m.Name, m.State))
	}
	return out, err
})

func listCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "list [NAME]", Short: "List the virtual machines", Args: cobra.MaximumNArgs(1),
		Long:    "List the virtual machines. JOB is the ID for unum migrate, unum why and unum logs.",
		Example: "  unum vm list\n  unum vm list dev --json"}
	asJSON := cmd.Flags().Bool("json", false, "as JSON")
	cmd.RunE = run(func(cmd *cobra.Command, vms api.VMsClient, name string) error {
		resp, err := vms.List(cmd.Context(), &api.ListVMsRequest{Name: name})
		if err != nil {
			return err
		}
		if resp.Stale {
			cmd.PrintErrln("unum: too few storage nodes answer, so this may be out of date")
		}
		list := []view.VMJSON{}
		for _, p := range resp.Machines {
			list = append(list, view.ToVMJSON(p))
		}
		if *asJSON {
			return cmdenv.JSON(cmd.OutOrStdout(), list)
		}
		cell := func(s string) string { return printable.String(cmp.Or(s, "-")) }
		w := table.New(cmd.OutOrStdout())
		fmt.Fprintln(w, "NAME\tOWNER\tSTATE\tJOB\tNODE\tCPUS\tMEMORY\tACCEL\tNETWORK\tDISK")
		for _, m := range list {
			job := "-"
			if m.Job != 0 {
				job = fmt.Sprint(m.Job)
			}
			fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%d\t%s\t%s\t%s\t%s\n", m.Name, cell(m.Owner), m.State, job, cell(m.Node), m.CPUs, units.Short(int64(m.Memory)),
				cell(m.Accelerator), cell(m.Address+strings.Join(m.Ports, ",")), cell(cmp.Or(strings.Join(append(m.Disks, m.CDROMs...), ","), m.Disk)))
		}
		err = w.Flush()
		for _, m := range list {
			if m.Why != "" {
				cmd.PrintErrf("unum: %s: %s\n", m.Name, cell(m.Why))
			}
		}
		return err
	})
	return cmd
}

func startCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "start NAME", Short: "Boot a stopped virtual machine", Args: cobra.ExactArgs(1),
		Long: "Boot a virtual machine on the cheapest node. The command returns when the guest begins to boot.", Example: "  unum vm start dev"}
	asJSON := cmd.Flags().Bool("json", false, "as JSON")
	cmd.RunE = run(func(cmd *cobra.Command, vms api.VMsClient, name string) error {
		p, err := vms.Start(cmd.Context(), &api.StartVMRequest{Name: name})
		if err != nil {
			return err
		}
		return printStarted(cmd, p, *asJSON)
	})
	return cmd
}

func printStarted(cmd *cobra.Command, p *api.VM, asJSON bool) error {
	m := view.ToVMJSON(p)
	if asJSON {
		return cmdenv.JSON(cmd.OutOrStdout(), m)
	}
	line := fmt.Sprintf("virtual machine %s is %s", m.Name, m.State)
	if m.Node != "" {
		line += fmt.Sprintf(" on %s as job %d", m.Node, m.Job)
	}
	if m.Address != "" {
		line += ", with the address " + m.Address
	}
	_, err := fmt.Fprintln(cmd.OutOrStdout(), line)
	if m.Accelerator == "emulated" {
		cmd.PrintErrf("unum: the guest is emulated and slow: %s has no hardware virtualization, or its owner may not use /dev/kvm there\n", m.Node)
	}
	return err
}

func stopCommand() *cobra.Command {
	return stopping(false, &cobra.Command{Use: "stop NAME", Short: "Shut a virtual machine down", Example: "  unum vm stop dev\n  unum vm stop --force dev",
		Long: "Press the guest's power button, and cut its power if it still runs after its grace period. When the command\nreturns, its disk is safe to copy."})
}

func removeCommand() *cobra.Command {
	return stopping(true, &cobra.Command{Use: "remove NAME", Short: "Shut a virtual machine down and remove it, keeping its disk", Example: "  unum vm remove dev",
		Long: "Stop a virtual machine as unum vm stop does, and free its name, ports and address. Its disk is kept."})
}

const forcedWarning = "unum: warning: the guest did not power off by itself, and has lost what it had not synced"

// stopping completes either of those subcommands.
func stopping(remove bool, cmd *cobra.Command) *cobra.Command {
	force := cmd.Flags().Bool("force", false, "cut the power at once; the guest loses what it has not synced")
	cmd.Args = cobra.ExactArgs(1)
	cmd.RunE = run(func(cmd *cobra.Command, vms api.VMsClient, name string) error {
		call, result := vms.Stop, "stopped"
		if remove {
			call, result = vms.Remove, "removed; its disk is kept"
		}
		if !*force {
			defer time.AfterFunc(hintAfter, func() { cmd.PrintErrln("waiting for the guest to shut down; --force cuts its power") }).Stop()
		}
		resp, err := call(cmd.Context(), &api.StopVMRequest{Name: name, Force: *force})
		if err != nil {
			return err
		}
		if resp.Forced && !*force {
			cmd.PrintErrln(forcedWarning)
		}
		_, err = fmt.Fprintf(cmd.OutOrStdout(), "virtual machine %s is %s\n", name, result)
		return err
	})
	return cmd
}
