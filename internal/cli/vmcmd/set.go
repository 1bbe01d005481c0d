package vmcmd

import (
	"context"
	"path/filepath"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/patience"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/servicecmd"
	"github.com/unum-os/unum/internal/control/api"
)

func setCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "set NAME", Short: "Change a virtual machine's processors, memory, disks or ports", Args: cobra.ExactArgs(1),
		Long: `Change a stopped virtual machine, or with --restart a running one. Other settings, the hardware address and the
identity for cloud-init stay the same. Added disks take the places of those that the same command removes, or go last.`,
		Example: "  unum vm set dev --mem 4G --add-disk /unum/data.img --restart\n  unum vm set desk --eject"}
	var (
		memory units.Size
		grace  time.Duration
		wait   patience.Choice
	)
	f := cmd.Flags()
	restart := f.Bool("restart", false, "if the machine runs, shut it down as unum vm stop does and boot it again")
	cpus := f.Uint32("cpus", 0, "the number `N` of virtual processors")
	f.Var(&memory, "mem", "the guest's memory")
	added := f.StringArray("add-disk", nil, "attach an image `FILE` (repeatable)")
	removed := f.StringArray("remove-disk", nil, "detach an image `FILE`, which is kept (repeatable)")
	format := f.String("format", "", "the added disks' format, raw or qcow2 (default: detected once, now)")
	cdroms := f.StringArray("cdrom", nil, "replace all CDs with an ISO `FILE` (up to two)")
	eject := f.Bool("eject", false, "remove all CDs")
	firmware := f.String("firmware", "", "bios or uefi")
	boot := f.String("boot", "", bootUsage)
	ports := f.StringArray("port", nil, "replace all ports with `PUBLIC:PORT` (repeatable)")
	noPorts := f.Bool("no-ports", false, "close all ports")
	f.Var(units.DurationFlag(&grace, 0), "grace", "how long the guest may take to shut down")
	f.Var(&wait, "patience", "wait this long for an unresponsive node before the guest boots elsewhere")
	asJSON := f.Bool("json", false, "as JSON")
	cmd.MarkFlagsMutuallyExclusive("cdrom", "eject")
	cmd.MarkFlagsMutuallyExclusive("port", "no-ports")
	cmd.RunE = withDaemon(func(cmd *cobra.Command, c *api.Client, name string) (err error) {
		req := &api.SetVMRequest{Restart: *restart, Format: api.Text(*format), Eject: *eject, Firmware: api.Text(*firmware), Boot: api.Text(*boot),
			NoPorts: *noPorts, Patience: api.FromPatience(wait)}
		if f.Changed("cpus") {
			req.Cpus = cpus
		}
		if f.Changed("mem") {
			req.Memory = new(uint64(memory))
		}
		if f.Changed("grace") {
			req.Grace = durationpb.New(grace)
		}
		if req.Ports, err = servicecmd.ParsePorts(*ports); err != nil {
			return err
		}
		if req.AddDisks, err = resolveAll("--add-disk", *added); err != nil {
			return err
		}
		if req.Cdroms, err = resolveAll("--cdrom", *cdroms); err != nil {
			return err
		}
		list, err := c.VMs.List(cmd.Context(), &api.ListVMsRequest{Name: name})
		if err != nil {
			return err
		}
		was := list.Machines[0]
		for _, path := range *removed {
			disk, err := attachedAs(was, path)
			if err != nil {
				return err
			}
			req.RemoveDisks = append(req.RemoveDisks, []byte(disk))
		}
		if proto.Size(req) == 0 {
			return errs.E(errs.Invalid, "", "", "no setting is given").WithRemedy("unum vm set --help")
		}
		req.Name = name
		p, err := c.VMs.Set(cmd.Context(), req)
		if was.State == "running" && lostPower(cmd.Context(), c, was) { // also before a rollback
			cmd.PrintErrln(forcedWarning)
		}
		if err != nil {
			return err
		}
		return printStarted(cmd, p, *asJSON)
	})
	return cmd
}

// attachedAs returns the name under which a machine may have a disk. The file may be gone, or a link by now.
func attachedAs(m *api.VM, path string) (string, error) {
	absolute, err := filepath.Abs(path)
	if resolved, gone := resolve(path); gone == nil && !slices.Contains(m.Disks, absolute) {
		return string(resolved), nil
	}
	return absolute, err
}

// lostPower reports whether the guest that was running is known to have ended without shutting down.
func lostPower(ctx context.Context, c *api.Client, was *api.VM) bool {
	if now, err := c.VMs.List(ctx, &api.ListVMsRequest{Name: was.Name}); err != nil || now.Machines[0].Job == was.Job {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, hintAfter)
	defer cancel()
	ended, err := c.Jobs.Wait(ctx, &api.WaitRequest{Job: was.Job})
	return err == nil && (ended.Job.State == api.Job_LOST || ended.Job.Code != 0 || ended.Job.Signal != 0)
}
