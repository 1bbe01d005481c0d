package vmcmd

import (
	"path/filepath"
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
	cmd.RunE = run(func(cmd *cobra.Command, vms api.VMsClient, name string) (err error) {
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
		for _, path := range *removed {
			absolute, err := filepath.Abs(path) // the file may be gone, or a link by now
			if err != nil {
				return err
			}
			req.RemoveDisks = append(req.RemoveDisks, []byte(absolute))
		}
		if proto.Size(req) == 0 {
			return errs.E(errs.Invalid, "", "", "no setting is given").WithRemedy("unum vm set --help")
		}
		req.Name = name
		p, err := vms.Set(cmd.Context(), req)
		if err != nil {
			return err
		}
		return printStarted(cmd, p, *asJSON)
	})
	return cmd
}
