package compose

import (
	"strings"
	"testing"
)

func TestDockersSocket(t *testing.T) {
	const remark = "control is unavailable"
	for text, want := range map[string][]string{
		"    volumes: [/var/run/docker.sock:/var/run/docker.sock:ro]":                  {`engine_sockets: "/var/run/docker.sock"`, "!mounts:", ":4: services.web.volumes: ", remark},
		"    volumes: [/run/user/1000/podman/podman.sock:/tmp/s]":                      {`engine_sockets: "/tmp/s"`, "!mounts:", remark},
		"    volumes: [/other.sock:/var/run/docker.sock]":                              {`engine_sockets: "/var/run/docker.sock"`, "!mounts:"},
		"    use_api_socket: true":                                                     {`engine_sockets: "/var/run/docker.sock"`, remark},
		"    volumes: [/dev/null:/var/run/docker.sock]":                                {"!engine_sockets", "source=/dev/null"},
		"    volumes: [/var/run:/var/run, /var/lib/docker/containers:/c]":              {"!engine_sockets", "has no socket", "has no files or logs"},
		"    volumes: [/run/docker.sock:/s]\n    network_mode: host":                   {remark, "cannot reach the addresses"},
		"    volumes: [\"/run:/run:ro\", \"/run/docker.sock:/run/docker.sock\"]":       {"error: ", "inside the read-only mount /run"},
		"    labels: {note: \"<b>\\e[2J\"}\n    expose: [80]\n    container_name: Web": {`value: "<b>\x1b[2J"`, `exposed: "80"`, `name: "Web"`, "!has no effect"},
	} {
		a, err := Load(t.Context(), files{"compose.yaml": web + text}.input())
		got := describe(a, err)
		if err == nil {
			got += strings.Join(a.Remarks, "\n")
		}
		wantAll(t, got, want...)
	}
}

func TestRemarksOnProxyLabels(t *testing.T) {
	const host, two, cookie = "\n    network_mode: host", "\n    scale: 2", "traefik.http.services.a.loadBalancer.sticky.cookie"
	const node, sticky = "only if both run on one node", "sticky sessions"
	for text, want := range map[string][]string{
		"[traefik.enable=true]" + host:                 {node, "!" + sticky},
		"[caddy_0.reverse_proxy=x]" + host:             {node},
		"[traefik.enable=false]" + host:                {"!" + node},
		"[note=a]" + host:                              {"!" + node},
		"[" + cookie + "=true]" + two:                  {sticky, "!" + node},
		"[caddy.reverse_proxy.lb_policy=cookie]" + two: {sticky},
		"[" + cookie + "=true]":                        {"!" + sticky},
		"[" + cookie + "=false]" + two:                 {"!" + sticky},
		"[traefik.enable=true]" + two:                  {"!" + sticky},
	} {
		a, err := Load(t.Context(), files{"compose.yaml": web + "    labels: " + text}.input())
		if err != nil {
			t.Fatal(err)
		}
		wantAll(t, text+"\n"+strings.Join(a.Remarks, "\n"), want...)
	}
}
