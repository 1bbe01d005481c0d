package doctor

import (
	"cmp"
	"context"
	"os"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/jobnet"
)

// networks checks what the jobs' own networks need.
func (m *Machine) networks(context.Context) []Finding {
	if m.Client {
		return nil
	}
	if os.Geteuid() != 0 {
		return []Finding{{Code: "net-private", Severity: Info, Text: "only root can check the support for job networks",
			Effect: "services and unum run --net may not work", Remedy: "sudo unum doctor"}}
	}
	const noServices = "services with ports run here only with --host-network"
	finding := func(code string, err error, text, effect, remedy string) Finding {
		if err != nil {
			text = errs.Line(err)
		}
		return Finding{Code: code, Severity: Wanted, OK: err == nil, Text: text, Effect: effect, Remedy: remedy}
	}
	private, lan := jobnet.CheckKernel()
	subnet := cmp.Or(m.JobSubnet, jobstate.DefaultSubnet)
	forward, input, err := jobnet.BlockingFirewall()
	const permanent = "; docs/guide/job-networks.md has permanent rules"
	firewall := finding("net-firewall", err, "no firewall drops the packets of replicas by default", "service replicas cannot connect to other machines, including name servers",
		"iptables -I FORWARD -i unump+ -j ACCEPT && iptables -I FORWARD -o unump+ -j ACCEPT"+permanent)
	const admit, noNames = "iptables -I INPUT -i unump+ -j ACCEPT", "cannot reach other services at NAME.unum, unless the firewall opens those ports to all"
	switch {
	case forward != "" && input != "":
		firewall.OK, firewall.Text = false, "the firewall drops forwarded packets, in "+forward+", and those to this node, in "+input
		firewall.Effect, firewall.Remedy = firewall.Effect+", and "+noNames, admit+" && "+firewall.Remedy
	case forward != "":
		firewall.OK, firewall.Text = false, "the firewall drops forwarded packets, in "+forward
	case input != "":
		firewall.OK, firewall.Text = false, "the firewall drops packets from replicas to this node, in "+input
		firewall.Effect, firewall.Remedy = "service replicas "+noNames, admit+permanent
	}
	if conf, _ := os.ReadFile("/etc/ufw/ufw.conf"); strings.Contains(string(conf), "\nENABLED=yes") {
		firewall.Remedy = "ufw route allow in on unump+ && ufw allow in on unump+"
	}
	if legacy, _ := os.ReadFile("/proc/net/ip_tables_names"); firewall.OK && strings.Contains(string(legacy), "filter") {
		firewall.OK, firewall.Severity, firewall.Text = false, Info, "iptables-legacy is in use, and its rules are not checked"
		firewall.Effect = "if they drop forwarded packets, " + firewall.Effect
	}
	return []Finding{
		finding("net-private", private, "the kernel supports private networks for service replicas", noServices, "install a kernel with veth, policy routing and nftables with NAT and tproxy"),
		finding("net-subnet", jobnet.CheckSubnet(subnet), "private networks use "+subnet.String(), noServices, "set job-subnet to an unused subnet"),
		firewall,
		finding("net-lan", lan, "the kernel supports LAN addresses for jobs", "jobs with --net cannot run here", "install Linux 5.16 or newer, with veth, macvlan and nftables"),
	}
}
