package compose

import (
	"strings"
	"testing"
)

// sharing is a VPN client and a service in its network, with the latter's last key on line 7.
const sharing = `services:
  vpn: {image: vpn, container_name: gluetun, hostname: gate, ports: [8080:8080], cap_add: [NET_ADMIN], devices: [/dev/net/tun]}
  host: {image: host, network_mode: host}
  pair: {image: pair, scale: 2}
  web:
    image: web
    network_mode: `

func TestSharedNetworks(t *testing.T) {
	for _, mode := range []string{"service:vpn", "container:gluetun"} {
		a, err := Load(t.Context(), files{"compose.yaml": sharing + mode + "\n  a: {image: a, network_mode: 'service:web'}"}.input())
		if err != nil {
			t.Fatal(err)
		}
		for i, key := range []string{"web", "a"} {
			spec := a.Services[i+1].Request.Spec
			if spec.App.Service != key || spec.App.NetworkOf != "myapp-vpn" || len(spec.App.Networks) > 0 || spec.Container.Hostname != "gate" || len(spec.DependsOn) != 1 {
				t.Errorf("%s: %v", mode, spec)
			}
		}
	}
}

func TestBadSharedNetworks(t *testing.T) {
	const shares = "service:vpn\n    "
	for text, want := range map[string]string{
		shares + "ports: [80:80]":           ":8: services.web.ports: this service shares the network of vpn",
		shares + "expose: [80]":             ":8: services.web.expose: ",
		shares + "hostname: a":              ":8: services.web.hostname: ",
		shares + "dns: 192.0.2.1":           ":8: services.web.dns: ",
		shares + "extra_hosts: [a=1.2.3.4]": ":8: services.web.extra_hosts: ",
		shares + "x-unum: {hosts: a.org}":   ":8: services.web.x-unum.hosts: ",
		shares + "x-unum: {labels: {a: b}}": "must ask for the label a=b too",
		shares + "networks: [default]":      "mutually exclusive",
		"service:host":                      ":7: services.web.network_mode: host uses its node's network",
		"service:pair":                      ":7: services.web.network_mode: pair must have exactly one replica",
		"service:absent":                    "absent",
		"service:web":                       "cycle",
		"container:other":                   ":7: services.web.network_mode: ",

		"service:x\n  x: {image: x, network_mode: 'service:web'}":              "cycle",
		"container:yy\n  x: {image: x, container_name: yy, depends_on: [web]}": "cycle",
	} {
		if _, err := Load(t.Context(), files{"compose.yaml": sharing + text}.input()); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
}
