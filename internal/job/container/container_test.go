package container

import (
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/auth/idmap"
)

func TestCheck(t *testing.T) {
	type list = []string
	for _, c := range []struct {
		Options
		ofRoot, ofOthers string // the second defaults to the first
	}{
		{Options{CapAdd: list{"cap_chown"}, CapDrop: list{"all"}, Ulimits: list{"memlock=-1"}, StopSignal: "SIGRTMIN+3", ExtraHosts: list{"a:[::1]"}}, "<nil>", ""},
		{Options{CapAdd: list{"NET_ADMIN"}}, "<nil>", "capability NET_ADMIN"},
		{Options{CapAdd: list{"ALL"}}, "<nil>", "capability"},
		{Options{Devices: list{"/dev/dri"}}, "<nil>", "devices"},
		{Options{Sysctls: list{"net.ipv4.ip_forward=1"}}, "<nil>", "ip_forward"},
		{Options{SecurityOptions: list{"systempaths:unconfined"}}, "<nil>", "systempaths"},
		{Options{CapDrop: list{"NET_ADMN"}}, "unknown capability", ""},
		{Options{Devices: list{"/dev/../etc/passwd"}}, "invalid device", ""},
		{Options{Devices: list{"/dev/sda:/dev/sda:r"}}, "cannot be restricted", ""},
		{Options{Sysctls: list{"vm.overcommit_memory=1"}}, "whole node", ""},
		{Options{Sysctls: list{"net./../vm=1"}}, "invalid sysctl", ""},
		{Options{Ulimits: list{"nofile=2:1"}}, "exceeds", ""},
		{Options{SecurityOptions: list{"seccomp=own.json"}}, "unsupported", ""},
		{Options{Hostname: "a\nb"}, "host name", ""},
		{Options{StopSignal: "SIGNONE"}, "unknown signal", ""},
		{Options{Health: Health{Test: list{"curl", "-f"}}}, "health check", ""},
		{Options{SecretFiles: []SecretFile{{Target: "/a", Mode: 0o4755}}}, "mode", ""},
	} {
		if c.ofOthers == "" {
			c.ofOthers = c.ofRoot
		}
		for root, want := range map[bool]string{true: c.ofRoot, false: c.ofOthers} {
			if err := (&Launch{Options: c.Options}).Check(root, true); !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("%+v, root %v: %v; want %s", c.Options, root, err, want)
			}
		}
	}
}

func TestSubordinate(t *testing.T) {
	for uid, want := range map[uint32]uint32{0: 0, 1000: 2213019649, 21999: 3589210113, 22000: 0, idmap.Fresh: 3589275649,
		idmap.Fresh + 9999: 4244570113, idmap.Fresh + 10000: 0, 2213019649: 0} {
		first, count := Subordinate(uid)
		if first != want || (count > 0) != (want > 0) || want > 0 && !IsSubordinate(first+count-1) {
			t.Errorf("%d: %d IDs from %d, want them from %d", uid, count, first, want)
		}
	}
	name := func(k idmap.Kind, id uint32) string { return map[uint32]string{2213019700: "cloud"}[id] }
	if CheckSubordinate(1000, name) == nil || CheckSubordinate(1001, name) != nil || IsSubordinate(math.MaxUint32-1) {
		t.Error("only user 1000 collides with the account")
	}
}

func TestVerdicts(t *testing.T) {
	h := Health{StartPeriod: time.Minute}.Over(Health{Interval: 10 * time.Second, StartPeriod: time.Hour})
	untilUnhealthy := func(v Verdict) (age time.Duration) {
		for v.Condition != Unhealthy {
			age += h.Pause(v, age)
			v = h.Next(v, age, "failed")
		}
		return age
	}
	if age := untilUnhealthy(Verdict{Condition: Starting}); age < 90*time.Second || age > 95*time.Second {
		t.Errorf("a starting container gets %v, want the start period and three intervals", age)
	}
	if age := untilUnhealthy(h.Next(Verdict{Condition: Unhealthy, Failures: 9}, 0, "")); age != 30*time.Second {
		t.Errorf("a healthy container gets %v, want three intervals", age)
	}
}

func FuzzParse(f *testing.F) {
	for _, text := range []string{"/dev/a:/b:rw", "nofile=1:2", "net.a=1", "a=1.2.3.4"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if d, err := ParseDevice(text); err == nil && strings.Contains(d.Source, "/../") {
			t.Error(d)
		}
		if u, err := ParseUlimit(text); err == nil && !strings.HasPrefix(text, Resources[u.Resource]+"=") {
			t.Error(u)
		}
		if s, err := ParseSysctl(text); err == nil && strings.Contains(s.Key, "/") {
			t.Error(s)
		}
		if h, err := ParseHost(text); err == nil && strings.ContainsAny(h.Name+h.Address.String(), " \n") {
			t.Error(h)
		}
	})
}
