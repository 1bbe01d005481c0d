package lab

import (
	"bytes"
	"context"
	"fmt"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
)

// tool runs a program of the system with stdin and returns its output. It dies
// with this process, so that a killed lab verb leaves nobody behind.
func tool(ctx context.Context, stdin string, argv ...string) (string, error) {
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Stdin = strings.NewReader(stdin)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
	var out, bad bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &bad
	if err := cmd.Run(); err != nil {
		if ctx.Err() != nil {
			return "", errs.E(errs.Interrupted, argv[0], "", "%w", context.Cause(ctx))
		}
		return "", errs.E(errs.IO, strings.Join(argv, " "), "", "%w: %s", err, strings.TrimSpace(bad.String()))
	}
	return out.String(), nil
}

// inSwitch runs a tool in the switch's network.
func (s *state) inSwitch(ctx context.Context, stdin string, argv ...string) error {
	if !s.Switch.alive() {
		return errs.E(errs.Unavailable, "lab", s.Name, "the lab's switch is gone").WithRemedy("unum lab down --name %s", s.Name)
	}
	_, err := tool(ctx, stdin, append([]string{"nsenter", "-t", strconv.Itoa(s.Switch.Pid), "-n", "--"}, argv...)...)
	return err
}

// inNet runs a tool in the node's network.
func (n *nodeState) inNet(ctx context.Context, stdin string, argv ...string) error {
	_, err := tool(ctx, stdin, append([]string{"nsenter", "-t", strconv.Itoa(n.Proc.Pid), "-n", "--"}, argv...)...)
	return err
}

func port(k int) string { return "p" + strconv.Itoa(k) }

// relayPort names the tap that replaces port k at the bridge while a relay runs.
func relayPort(k int) string { return "d" + strconv.Itoa(k) }

// makeBridge makes the lab's bridge in the switch.
func (s *state) makeBridge(ctx context.Context) error {
	return s.inSwitch(ctx, "link add name br0 type bridge forward_delay 0 mcast_snooping 0\nlink set dev br0 up\n", "ip", "-batch", "-")
}

// plug connects the nodes' network namespaces to the bridge.
func (s *state) plug(ctx context.Context, nodes []*nodeState) error {
	var del, add, up strings.Builder
	for _, n := range nodes {
		m := s.mac(n.Index)
		fmt.Fprintf(&del, "link del dev %s\n", port(n.Index))
		fmt.Fprintf(&add, "link add name %s type veth peer name eth0 address %s netns %d\n", port(n.Index), macString(m), n.Proc.Pid)
		fmt.Fprintf(&up, "link set dev %s master br0 up\n", port(n.Index))
	}
	// The port of an earlier life goes with its namespace, but a little later than its last process.
	_ = s.inSwitch(ctx, del.String(), "ip", "-force", "-batch", "-")
	err := s.inSwitch(ctx, add.String(), "ip", "-batch", "-")
	if err != nil { // the kernel was seen not to find a node's first process, which was there
		_ = s.inSwitch(ctx, del.String(), "ip", "-force", "-batch", "-")
		err = s.inSwitch(ctx, add.String(), "ip", "-batch", "-")
	}
	if err != nil {
		return err
	}
	if err := s.inSwitch(ctx, up.String(), "ip", "-batch", "-"); err != nil {
		return err
	}
	for _, n := range nodes {
		if s.Links[n.Name] != (Link{}) {
			if err := s.relay(ctx, n); err != nil {
				return err
			}
		}
	}
	return nil
}

func macString(m [6]byte) string {
	return fmt.Sprintf("%02x:%02x:%02x:%02x:%02x:%02x", m[0], m[1], m[2], m[3], m[4], m[5])
}

// unplug takes the nodes' ports down, so that their peers hear nothing more from them.
func (s *state) unplug(ctx context.Context, nodes []*nodeState) error {
	if len(nodes) == 0 || !s.Switch.alive() {
		return nil
	}
	var down strings.Builder
	for _, n := range nodes {
		fmt.Fprintf(&down, "link set dev %s down\n", port(n.Index))
	}
	err := s.inSwitch(ctx, down.String(), "ip", "-force", "-batch", "-")
	if err != nil && strings.Contains(err.Error(), "Cannot find device") {
		return nil // an interrupted start left the node without a port
	}
	return err
}

// applyCuts replaces the bridge's filter with one for s.Cuts, in one transaction. The
// rules match the names of ports, so they cover every frame, whatever its addresses,
// and still hold after a reboot or behind a relay.
func (s *state) applyCuts(ctx context.Context) error {
	if _, err := exec.LookPath("nft"); err != nil {
		return errs.E(errs.NotFound, "lab cut", s.Name, "nft not found in PATH").WithRemedy("apt-get install nftables")
	}
	var rules strings.Builder
	for _, c := range s.Cuts {
		a, b := s.portSet(c.A), s.portSet(c.B)
		fmt.Fprintf(&rules, "iifname %s oifname %s drop\n", a, b)
		if !c.OneWay {
			fmt.Fprintf(&rules, "iifname %s oifname %s drop\n", b, a)
		}
	}
	const table = "add table bridge lab\nflush table bridge lab\ntable bridge lab {\nchain cuts {\ntype filter hook forward priority 0\n%s}\n}\n"
	return s.inSwitch(ctx, fmt.Sprintf(table, &rules), "nft", "-f", "-")
}

// portSet returns the bridge ports of the named nodes, their relays' included, as an nft set.
func (s *state) portSet(names []string) string {
	ports := []string{`"none"`} // nft refuses an empty set
	for _, n := range s.Nodes {
		if slices.Contains(names, n.Name) {
			ports = append(ports, strconv.Quote(port(n.Index)), strconv.Quote(relayPort(n.Index)))
		}
	}
	return "{ " + strings.Join(ports, ", ") + " }"
}

// Cut drops all traffic between the nodes of a and those of b, both ways, until
// Heal; several cuts add up. An empty b means all nodes not in a. TCP
// connections across it are not reset: they fall silent.
func (l *Lab) Cut(ctx context.Context, a, b []string) error {
	return l.cut(ctx, cut{A: a, B: b})
}

// CutOneWay drops what the nodes of from send to those of to, until Heal; what
// these send still arrives. An empty to means all nodes not in from.
func (l *Lab) CutOneWay(ctx context.Context, from, to []string) error {
	return l.cut(ctx, cut{A: from, B: to, OneWay: true})
}

func (l *Lab) cut(ctx context.Context, c cut) error {
	return l.change(ctx, func(s *state) error {
		if len(c.A) == 0 {
			return errs.E(errs.Invalid, "lab cut", s.Name, "name the nodes to cut off")
		}
		rest := len(c.B) == 0
		for _, set := range []*[]string{&c.A, &c.B} {
			*set = unique(*set)
			for _, n := range *set {
				if _, err := s.node(n); err != nil {
					return err
				}
			}
		}
		for _, n := range s.Nodes {
			if rest && !slices.Contains(c.A, n.Name) {
				c.B = append(c.B, n.Name)
			}
		}
		if len(c.B) == 0 {
			return errs.E(errs.Invalid, "lab cut", strings.Join(c.A, ","), "the lab has no other node to cut them off from")
		}
		for _, n := range c.A {
			if slices.Contains(c.B, n) {
				return errs.E(errs.Invalid, "lab cut", n, "the node is on both sides of the cut")
			}
		}
		if slices.ContainsFunc(s.Cuts, func(o cut) bool {
			return o.OneWay == c.OneWay && slices.Equal(o.A, c.A) && slices.Equal(o.B, c.B)
		}) {
			return nil
		}
		s.Cuts = append(s.Cuts, c)
		return s.applyCuts(ctx)
	})
}

// unique returns names without repetitions, in their order.
func unique(names []string) []string {
	var out []string
	for _, n := range names {
		if !slices.Contains(out, n) {
			out = append(out, n)
		}
	}
	return out
}

// Heal ends all cuts, delays, losses, rate limits and disk stalls, or those of the named nodes.
func (l *Lab) Heal(ctx context.Context, nodes ...string) error {
	return l.change(ctx, func(s *state) error {
		for _, name := range nodes {
			if _, err := s.node(name); err != nil {
				return err
			}
		}
		healed := func(name string) bool { return len(nodes) == 0 || slices.Contains(nodes, name) }
		for _, n := range s.Nodes {
			if healed(n.Name) {
				if err := s.endStall(n); err != nil {
					return err
				}
			}
		}
		var left []cut
		for _, c := range s.Cuts {
			c.A, c.B = slices.DeleteFunc(c.A, healed), slices.DeleteFunc(c.B, healed)
			if len(c.A) > 0 && len(c.B) > 0 {
				left = append(left, c)
			}
		}
		if len(s.Cuts) > 0 {
			s.Cuts = left
			if err := s.applyCuts(ctx); err != nil {
				return err
			}
		}
		var mended []*nodeState
		for _, n := range s.Nodes {
			if _, ok := s.Links[n.Name]; ok && healed(n.Name) {
				delete(s.Links, n.Name)
				if n.On && n.Proc.alive() {
					mended = append(mended, n)
				}
			}
		}
		if err := s.save(); err != nil {
			return err
		}
		for _, n := range mended {
			if err := s.relay(ctx, n); err != nil {
				return errs.Wrap(err, "lab heal", n.Name)
			}
		}
		return nil
	})
}

// powered returns the nodes that run.
func (s *state) powered() []*nodeState {
	var on []*nodeState
	for _, n := range s.Nodes {
		if n.On && n.Proc.alive() {
			on = append(on, n)
		}
	}
	return on
}
