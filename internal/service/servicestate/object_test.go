package servicestate

import (
	"fmt"
	"os"
	"reflect"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/cluster/state"
)

var sample = &Service{VM: true, Wanted: 2, Latest: 3, Removing: true, Crashes: 1, Blocked: "limit",
	Current: Version{Number: 3, Launch: []byte{1}, Ports: []Port{{Public: 80, Target: 8000}}, Address: "192.0.2.1", Health: "/", Grace: 1, HealthTimeout: 2,
		HostNetwork: true, Home: 1, UID: 7, Holds: []string{"disk d"}, Failed: true,
		Spec: Spec{Command: [][]byte{{'c'}}, Env: [][]byte{[]byte("A=b")}, Dir: []byte("/"), Image: "i", User: "u", Secrets: []string{"s"},
			CPUs: 0.5, Memory: 9, Limit: true, Labels: []string{"k=v"}}},
	Previous: &Version{Number: 1, Launch: []byte{2}, Ports: []Port{{Public: 81, Target: 8000}}, Proven: true},
	Older:    []Version{{Number: 2, Launch: []byte{3}, Ports: []Port{{Public: 82, Target: 8000}}}},
	Replicas: []Replica{{Job: 5, Version: 2, Retiring: true, Ready: true, Replace: true}},
	Failure:  Failure{Count: 1, Version: 3, Job: 4, Node: 2, Why: "ended", Time: 6, RolledBack: true}}

func TestGolden(t *testing.T) {
	value := sample.Object().Value
	if want, err := os.ReadFile("testdata/service.golden"); fmt.Sprintf("%x\n", value) != string(want) {
		t.Errorf("the encoding is now %x (%v)", value, err)
	}
	if got, err := Decode(state.Object{Value: value}); !reflect.DeepEqual(got, sample) {
		t.Errorf("decoded %+v, %v", got, err)
	}
}

func TestPortsAreHeldWhileARollbackMayNeedThem(t *testing.T) {
	s := sample.Clone()
	for _, want := range []string{"port 80,port 8000,port 81,port 82", "port 80,port 8000"} {
		if got := strings.Join(s.Object().Holds, ","); got != "address 192.0.2.1,disk d,"+want {
			t.Errorf("holds %s, want %s", got, want)
		}
		s.Current.Proven, s.Replicas = true, nil
	}
}

func FuzzDecode(f *testing.F) {
	f.Add(sample.Object().Value)
	f.Fuzz(func(t *testing.T, b []byte) {
		if s, err := Decode(state.Object{Value: b}); err == nil {
			if _, err := Decode(s.Object()); err != nil {
				t.Error(err)
			}
		}
	})
}
