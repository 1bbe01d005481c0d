// Package config defines a node's settings: their names, their defaults, and the
// source of each value.
//
// Terms: a setting has the same name as a flag and in the file. Its source is the
// default, a line of the file, or a flag. A flag overrides the file, and the file
// overrides the default.
//
// Invariants: settings do not change after the node has started. An unknown name
// is rejected with its line number and the closest valid name.
//
// On failure: every error has class Invalid, or the class of the error from reading
// the file, and names the file and the line.
package config

import (
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/sched/lend"
)

// DefaultFile is read if no other file is named; it need not exist.
const DefaultFile = "/etc/unum/unum.toml"

// Settings are all settings of a node.
type Settings struct {
	Dir       string
	Mount     string
	Addr      string  // host:port; empty: found out
	Share     float64 // 0 to 1; 0: all of the machine
	LogLevel  slog.Level
	LogFormat string // text or json
	Metrics   string // host:port; empty: none
	Labels    Labels
	JobOutput units.Size        // of each stream of a detached job
	JobSubnet netip.Prefix      // of private job networks
	CacheSize units.Size        // of the disk cache
	WeakLink  time.Duration     // the round trip from which a client's link is weak; 0: never
	Resources queuestate.Amount // what overrides or adds to the detected capacity
	Lend      lend.Rule
	Power     Power
	Disks     Disks

	KeyCommand  string // prints the key of the disks; empty: they are not encrypted
	MailCommand string // words, of which the first is an absolute path; empty: none

	ConsoleAddr string // host:port; empty: none
	Gateways    Gateways
	Names       Names
}

// Names are the settings for publishing the names of services. An empty one is disabled.
type Names struct {
	HostsFile string
	DNSAddr   string // host:port
}

// Gateways are the settings for serving shares.
type Gateways struct {
	NFSPort, S3Port, WebDAVPort uint16

	TLSCert, TLSKey string   // an administrator's PEM files; both empty: the cluster signs a certificate
	TLSNames        []string // further host names for the cluster's certificate
}

// Default returns the settings of a node of which nobody has said anything.
func Default() Settings {
	return Settings{
		Dir:       "/var/lib/unum", // where the FHS puts the state of a daemon
		Mount:     "/unum",         // one short name, the same on every node
		Addr:      "",              // most machines have one address; the port is 7400, members.DefaultPort
		Share:     0,               // most nodes have their machine for themselves
		LogLevel:  slog.LevelInfo,  // state changes, a few lines an hour; debug has a line for each operation
		LogFormat: "text",          // people read it first
		// The port beside 7400. On this machine only: metrics tell strangers what
		// runs here, and nobody has to prove who he is to read them.
		Metrics: "127.0.0.1:7401",
		Labels:  nil, // nothing is known of place and owner
		// The whole of what any but a chatty job prints in its life, and what nobody reads to
		// its end; a small disk gives less (package node).
		JobOutput: 1 << 30,
		JobSubnet: jobstate.DefaultSubnet,
		CacheSize: 10 << 30, // a working set of sources and tools; the cache shrinks when the disk fills
		// No weak-link: changes that are sent in the background keep no lock file or append of another node out.
		// No suspend-command: a machine sleeps only if its own administrator says how.
		Power: Power{Wake: "lan"},

		ConsoleAddr: "127.0.0.1:7404",                                        // other machines reach it only if an administrator says so
		Gateways:    Gateways{NFSPort: 2049, S3Port: 7402, WebDAVPort: 7403}, // NFS clients assume 2049

		Names: Names{HostsFile: "/etc/hosts"}, // every resolver reads it, and it needs no port
	}
}

// kind says how a setting is written in the file.
type kind int

const (
	kindText   kind = iota // a string
	kindNumber             // a number without a unit
	kindList               // an array of strings
)

// key is one setting by name.
type key struct {
	name, value, help string // value: what stands for it in help texts
	kind              kind
	get               func(*Settings) string
	set               func(*Settings, string) error
}

func keys() []key {
	return []key{
		{"dir", "DIR", "the node's data directory", kindText,
			func(s *Settings) string { return s.Dir },
			func(s *Settings, v string) error { return setPath(&s.Dir, v) }},
		{"mount", "DIR", "mount point of the shared file system", kindText,
			func(s *Settings) string { return s.Mount },
			func(s *Settings, v string) error { return setPath(&s.Mount, v) }},
		{"addr", "HOST:PORT", "address at which other nodes reach this one; auto, the initial value, detects it and follows changes", kindText,
			func(s *Settings) string { return s.Addr },
			func(s *Settings, v string) error { return setAddr(&s.Addr, v, true) }},
		{"share", "PART", "if several nodes run on one machine: this node's fraction of it, up to 1; 0 means all of it", kindNumber,
			func(s *Settings) string { return strconv.FormatFloat(s.Share, 'g', -1, 64) },
			func(s *Settings, v string) error { return setShare(&s.Share, v) }},
		{"log-level", "LEVEL", "log level: debug, info, warn or error", kindText,
			func(s *Settings) string { return strings.ToLower(s.LogLevel.String()) },
			func(s *Settings, v string) error { return setLevel(&s.LogLevel, v) }},
		{"log-format", "FORMAT", "log format: text or json", kindText,
			func(s *Settings) string { return s.LogFormat },
			func(s *Settings, v string) error { return setOneOf(&s.LogFormat, v, "text", "json") }},
		{"metrics", "HOST:PORT", "address on which to serve Prometheus metrics; disabled if empty", kindText,
			func(s *Settings) string { return s.Metrics },
			func(s *Settings, v string) error { return setAddr(&s.Metrics, v, false) }},
		{"labels", "KEY=VALUE,...", "labels that describe this node: " + strings.Join(labelKeys, ", "), kindList,
			func(s *Settings) string { return s.Labels.String() },
			func(s *Settings, v string) (err error) { s.Labels, err = ParseLabels(v); return err }},
		{"job-output", "SIZE", "how much of each output stream of a detached job to keep, at most 1/32 of the disk; the oldest output is dropped", kindText,
			func(s *Settings) string { return s.JobOutput.String() },
			func(s *Settings, v string) error { return s.JobOutput.Set(v) }},
		{"job-subnet", "SUBNET", "addresses for the private networks of service replicas on this node; it must not overlap a network that the node reaches", kindText,
			func(s *Settings) string { return s.JobSubnet.String() },
			func(s *Settings, v string) (err error) { s.JobSubnet, err = jobstate.ParseSubnet(v); return err }},
		{"cache-size", "SIZE", "disk space for cached contents of the shared file system; less is used when the disk is nearly full", kindText,
			func(s *Settings) string { return s.CacheSize.String() },
			func(s *Settings, v string) error { return s.CacheSize.Set(v) }},
		{"weak-link", "TIME", "round trip from which a client sends its changes to offline volumes in the background; 0 means never", kindText,
			func(s *Settings) string { return units.Duration(s.WeakLink).String() },
			func(s *Settings, v string) error { return (*units.Duration)(&s.WeakLink).Set(v) }},
		disksKey("disks", "mount points of extra data disks; the node uses them until they are retired",
			func(s *Settings) *[]string { return &s.Disks.Add }),
		blockDisksKey(),
		disksKey("retire-disks", "extra data disks to give up, after copying their blocks to the node's other disks",
			func(s *Settings) *[]string { return &s.Disks.Retire }),
		commandKey("key-command", "shell command that prints the key with which the data directory and the extra disks are encrypted",
			func(s *Settings) *string { return &s.KeyCommand }),
		{"resources", "NAME=AMOUNT,...", "what this node offers to the queue, such as cpus=8,mem=32GiB,gpu=2,matlab=3; CPUs, memory and GPUs are detected unless given", kindList,
			func(s *Settings) string { return formatResources(s.Resources) },
			setResources},
		{"mail-command", "COMMAND", "program and arguments with which this node sends mail about queued jobs, such as /usr/sbin/sendmail -t -i; it gets the message on standard input, without a shell", kindText,
			func(s *Settings) string { return s.MailCommand }, setMailCommand},
		{"lend", "RULE", "when this node runs queued jobs and those of other nodes: always, or a list such as idle=10m,19:00-07:00", kindList,
			func(s *Settings) string { return s.Lend.String() },
			func(s *Settings, v string) (err error) { s.Lend, err = lend.Parse(v); return err }},
		commandKey("suspend-command", "shell command with which unum power suspends this node, such as systemctl suspend; if empty, it never sleeps",
			func(s *Settings) *string { return &s.Power.SuspendCommand }),
		{"wake", "METHOD", "how this node is woken: lan, the MAC address for Wake-on-LAN, or command", kindText,
			func(s *Settings) string { return s.Power.Wake }, setWake},
		commandKey("wake-command", "shell command with which this storage node wakes the nodes whose setting wake is command",
			func(s *Settings) *string { return &s.Power.WakeCommand }),
		{"console-addr", "HOST:PORT", "address on which to serve the web console; disabled if empty", kindText,
			func(s *Settings) string { return s.ConsoleAddr },
			func(s *Settings, v string) error { return setAddr(&s.ConsoleAddr, v, false) }},
		{"dns-addr", "HOST:PORT", "address on which to answer DNS queries for NAME.unum; disabled if empty", kindText,
			func(s *Settings) string { return s.Names.DNSAddr },
			func(s *Settings, v string) error { return setAddr(&s.Names.DNSAddr, v, false) }},
		{"hosts-file", "FILE", "file to which NAME.unum is added while the cluster has services; disabled if empty", kindText,
			func(s *Settings) string { return s.Names.HostsFile },
			func(s *Settings, v string) error { return setOptionalPath(&s.Names.HostsFile, v) }},
		portKey("nfs-port", "NFS", func(s *Settings) *uint16 { return &s.Gateways.NFSPort }),
		portKey("s3-port", "S3", func(s *Settings) *uint16 { return &s.Gateways.S3Port }),
		portKey("webdav-port", "WebDAV", func(s *Settings) *uint16 { return &s.Gateways.WebDAVPort }),
		{"tls-cert", "FILE", "certificate chain for S3 and WebDAV, in PEM format; if empty, the cluster signs a certificate", kindText,
			func(s *Settings) string { return s.Gateways.TLSCert },
			func(s *Settings, v string) error { return setOptionalPath(&s.Gateways.TLSCert, v) }},
		{"tls-key", "FILE", "private key of tls-cert, in PEM format", kindText,
			func(s *Settings) string { return s.Gateways.TLSKey },
			func(s *Settings, v string) error { return setOptionalPath(&s.Gateways.TLSKey, v) }},
		{"tls-names", "NAME,...", "further host names or addresses for the certificate that the cluster signs", kindList,
			func(s *Settings) string { return strings.Join(s.Gateways.TLSNames, ",") },
			func(s *Settings, v string) (err error) { s.Gateways.TLSNames, err = parseHosts(v); return err }},
	}
}

func setPath(p *string, v string) error {
	if !filepath.IsAbs(v) {
		return fmt.Errorf("%q is not an absolute path", v)
	}
	*p = filepath.Clean(v)
	return nil
}

// setAddr takes host:port; where short is set, a host alone too.
func setAddr(p *string, v string, short bool) error {
	if v != "" {
		_, port, err := net.SplitHostPort(v)
		if err != nil && short && !strings.Contains(v, ":") {
			port, err = "1", nil
		}
		if n, perr := strconv.Atoi(port); err != nil || perr != nil || n < 0 || n > 65535 {
			return fmt.Errorf("%q is not host:port", v)
		}
	}
	*p = v
	return nil
}

func setShare(p *float64, v string) error {
	f, err := strconv.ParseFloat(v, 64)
	if err != nil || !(f >= 0 && f <= 1) {
		return fmt.Errorf("%q is not a number from 0 to 1", v)
	}
	*p = f
	return nil
}

func setLevel(p *slog.Level, v string) error {
	var name string
	if err := setOneOf(&name, strings.ToLower(v), "debug", "info", "warn", "error"); err != nil {
		return err
	}
	return p.UnmarshalText([]byte(name))
}

func setOneOf(p *string, v string, words ...string) error {
	if !slices.Contains(words, v) {
		return fmt.Errorf("%q is not one of %s", v, strings.Join(words, ", "))
	}
	*p = v
	return nil
}

// Value is a setting in force.
type Value struct {
	Name   string `json:"name" cbor:"1,keyasint"`
	Value  string `json:"value" cbor:"2,keyasint"`
	Source string `json:"source" cbor:"3,keyasint"` // "default", "flag", or FILE:LINE
}

// Loaded are settings and where they came from.
type Loaded struct {
	Settings
	source map[string]string
}

// Values lists all settings, in one order always.
func (l *Loaded) Values() []Value {
	var vs []Value
	for _, k := range keys() {
		from := l.source[k.name]
		if from == "" {
			from = "default"
		}
		vs = append(vs, Value{k.name, k.get(&l.Settings), from})
	}
	return vs
}

// put sets a value from a source.
func (l *Loaded) put(k key, text, source string) error {
	if err := k.set(&l.Settings, text); err != nil {
		return errs.E(errs.Invalid, "", source, "%s: %v", k.name, err)
	}
	l.source[k.name] = source
	return nil
}

// nearest returns what of words is most like w, "" if nothing is.
func nearest(w string, words []string) string {
	best, at := "", len(w)/2+1 // more than half of it wrong is another word
	for _, c := range words {
		if d := distance(w, c); d < at || strings.HasPrefix(c, w) && w != "" && best == "" {
			best, at = c, min(d, at)
		}
	}
	return best
}

// distance counts the letters to change, add or remove to make b of a.
func distance(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diag := row[0]
		row[0] = i + 1
		for j := range len(b) {
			next := diag
			if a[i] != b[j] {
				next = 1 + min(diag, row[j], row[j+1])
			}
			diag, row[j+1] = row[j+1], next
		}
	}
	return row[len(b)]
}

// meant adds the nearest known name to a refusal.
func meant(w string, words []string) string {
	if n := nearest(w, words); n != "" {
		return fmt.Sprintf("; did you mean %s?", n)
	}
	return "; valid names are " + strings.Join(words, ", ")
}
