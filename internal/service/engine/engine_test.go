package engine

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/moby/moby/api/pkg/stdcopy"
	docker "github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/events"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/system"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/service/servicestate"
)

func (r *rig) names(query string) string {
	r.Helper()
	var all []string
	for _, c := range get[[]docker.Summary](r, "/v1.24/containers/json?"+query) {
		all = append(all, c.Names...)
	}
	return strings.Join(all, " ")
}

func (r *rig) web() docker.InspectResponse {
	r.Helper()
	return get[docker.InspectResponse](r, "/containers/shop-web-1/json")
}

func filtered(filters string) string { return "filters=" + url.QueryEscape(filters) }

func TestInspect(t *testing.T) {
	r := newRig(t)
	c := r.web()
	r.same("labels", []string{c.Config.Labels["note"], c.Config.Labels["tier"], c.Config.Labels["vendor"], c.Config.Labels[composeLabel+"project"]},
		"["+hostile+" front acme shop]")
	r.same("state", []any{c.State.Status, c.State.Health, c.Config.Env, c.HostConfig.NetworkMode}, "[running <nil> [A=b] shop_default]")
	ports, _ := json.Marshal(c.NetworkSettings.Ports)
	r.same("ports", string(ports), `{"53/udp":null,"80/tcp":[{"HostIp":"0.0.0.0","HostPort":"8080"}],"9000/tcp":null,"9001/tcp":null}`)
	if raw := r.ask(proxyJob, "GET /containers/shop-web-1/json"); strings.ContainsAny(raw, "<\x1b\a") || strings.Contains(raw, "password") {
		t.Errorf("markup, control characters or a secret's name in %q", raw)
	}
	for _, name := range []string{c.ID, c.ID[:shortID], "/shop-web-1"} {
		r.same(name, get[docker.InspectResponse](r, "/containers/"+name+"/json").ID, c.ID)
	}
	r.same("its own host name", get[docker.InspectResponse](r, "/containers/proxy/json").Name, "/edge-proxy-1")

	shared := get[network.Inspect](r, "/networks/"+c.NetworkSettings.Networks["shared"].NetworkID)
	r.same("network", []any{shared.Name, len(shared.Containers), shared.Containers[c.ID].IPv4Address, c.NetworkSettings.Networks["shared"].IPAddress},
		"[shared 2 172.17.192.2/18 172.17.192.2]")
	r.same("networks", len(get[[]network.Summary](r, "/networks")), "3")
	r.same("a project's networks", get[[]network.Summary](r, "/networks?"+filtered(`{"label":["com.docker.compose.project=shop"]}`))[0].Name, "shop_default")
	r.same("info", get[system.Info](r, "/info").ContainersRunning, "2")
	r.same("version", get[system.VersionResponse](r, "/version").APIVersion, r.open(proxyJob, "HEAD /_ping").Header.Get("Api-Version"))
}

func TestASharedNetworkNamesItsProvider(t *testing.T) {
	r := newRig(t)
	r.change(func() { r.add(ana, "shop", "sidecar", 9, 2).App.NetworkOf = "shop-web" })
	testenv.Await(t, "the sidecar", func() bool { return strings.Contains(r.names(""), "sidecar") })
	c := get[docker.InspectResponse](r, "/containers/shop-sidecar-1/json")
	r.same("its network", []any{c.HostConfig.NetworkMode, c.NetworkSettings.Networks}, "[container:"+r.web().ID+" map[]]")
}

func TestListFilters(t *testing.T) {
	r := newRig(t)
	const web, both = "/shop-web-1", "/shop-web-1 /edge-proxy-1"
	for filters, want := range map[string]string{
		`{}`:                                       both,
		`{"label":{"tier=front":true}}`:            web,
		`{"label":["tier","vendor=other"]}`:        "",
		`{"name":["^/shop","proxy"]}`:              both,
		`{"name":["proxy"],"label":["tier"]}`:      "",
		`{"network":["shop_default"]}`:             web,
		`{"ancestor":["web"]}`:                     web,
		`{"status":["exited"]}`:                    "",
		`{"health":["none"],"status":["running"]}`: both,
	} {
		r.same(filters, r.names(filtered(filters)), want)
	}
	r.same("limit", r.names("limit=1"), web)
	for _, bad := range []string{filtered(`{"colour":["red"]}`), filtered(`[`), filtered(`{"name":["("]}`), filtered(`{"name":["a{999}"]}`), "limit=x",
		filtered(`{"id":[` + strings.Repeat(`"a",`, maxFilterValues) + `"a"]}`)} {
		r.same(bad, r.ask(proxyJob, "GET /containers/json?"+bad)[:16], `400 {"message":"`)
	}
}

func TestAnotherUsersContainerIsMissing(t *testing.T) {
	r := newRig(t)
	r.print(bobJob, 1, 1, "dear diary\n")
	id := makeID("container", "diary-web", uint64(bobJob))
	r.same("how IDs are made", makeID("container", "shop-web", uint64(webJob)), r.web().ID)
	for _, asker := range []ids.Job{proxyJob, rootJob} {
		for _, name := range []string{id, id[:shortID], "diary-web-1", "nobodys"} {
			for _, call := range []string{"json", "logs?stdout=1", "stats"} {
				r.same(call, r.ask(asker, "GET /containers/"+name+"/"+call), `404 {"message":"No such container: `+name+"\"}\n")
			}
		}
		r.same("network", r.ask(asker, "GET /networks/diary_default")[:3], "404")
		if all := r.ask(asker, "GET /containers/json?all=1") + r.ask(asker, "GET /networks") + r.ask(asker, "GET /networks/shared"); strings.Contains(all, "diary") {
			t.Errorf("job %d sees %s", asker, all)
		}
	}
	r.same("root asks for Ana's", r.ask(rootJob, "GET /containers/shop-web-1/json")[:3], "404")
}

func TestControlIsRefused(t *testing.T) {
	r := newRig(t)
	for _, request := range []string{"POST /v1.44/containers/shop-web-1/stop", "DELETE /containers/shop-web-1", "POST /containers/json", "DELETE /networks/shared",
		"GET /containers/shop-web-1/archive?path=/", "GET /containers/shop-web-1/attach/ws", "GET /containers/diary-web-1/export", "GET /images/json", "GET /"} {
		if got := r.ask(proxyJob, request); !strings.HasPrefix(got, `403 {"message":"`) || !strings.Contains(got, "read-only") {
			t.Errorf("%s: %s", request, got)
		}
	}
}

func TestEventsFollowAContainersLife(t *testing.T) {
	r := newRig(t)
	stream := json.NewDecoder(r.open(proxyJob, "GET /events?"+filtered(`{"type":["container"]}`)).Body)
	expect := func(wanted ...string) {
		t.Helper()
		for _, want := range wanted {
			var m events.Message
			r.must(stream.Decode(&m))
			r.same("event", strings.TrimSpace(fmt.Sprint(m.Action, " ", m.Actor.Attributes["name"], " ", m.Actor.Attributes["exitCode"])), want)
		}
	}
	id := r.web().ID
	r.change(func() { r.add(bob, "diary", "db", 8, 2); r.health[webJob] = container.Unhealthy })
	expect("health_status: unhealthy shop-web-1")

	r.change(func() { r.silent = 2 })
	testenv.Await(t, "two questions to the silent node", func() (done bool) {
		r.change(func() { done = r.asked >= 2 })
		return done
	})
	r.same("while its node is silent", []any{r.web().State.Running, r.web().State.Health.Status}, "[true unhealthy]")

	r.changeWeb(func(_ *servicestate.Service, j *jobstate.Job) {
		j.State, j.Incarnation, j.Node = jobstate.Waiting, 2, 0
	})
	expect("die shop-web-1 255")
	r.same("during the failover", r.web().State.Status, "restarting")
	r.changeWeb(func(_ *servicestate.Service, j *jobstate.Job) {
		j.State, j.Node, r.health[webJob] = jobstate.Running, 3, container.Healthy
	})
	expect("start shop-web-1", "health_status: healthy shop-web-1")
	r.same("ID after the failover", r.web().ID, id)

	r.changeWeb(func(s *servicestate.Service, _ *jobstate.Job) { s.Current.Spec.Metadata = &servicestate.Metadata{} })
	expect("start shop-web-1")
	r.changeWeb(func(s *servicestate.Service, j *jobstate.Job) {
		s.Replicas, s.Stopped, s.Wanted, j.State, j.Code = nil, []ids.Job{webJob}, 0, jobstate.Exited, 3
	})
	expect("die shop-web-1 3")
	r.same("running", r.names(""), "/edge-proxy-1")
	r.same("exited", r.names("all=1&"+filtered(`{"exited":["3"]}`)), "/shop-web-1")
	r.change(func() { r.add(ana, "shop", "db", 9, 3) })
	expect("create shop-db-1", "start shop-db-1")
	r.changeWeb(func(s *servicestate.Service, _ *jobstate.Job) { s.Stopped = nil })
	expect("destroy shop-web-1")

	past := r.ask(proxyJob, fmt.Sprintf("GET /events?since=1&until=%d&%s", time.Now().Unix()+1, filtered(`{"event":["health_status"]}`)))
	r.same("past events", strings.Count(past, "\n"), "2")
}

func TestNamesStayDistinctDuringAnUpdate(t *testing.T) {
	s := &servicestate.Service{Name: "shop-web", Replicas: []servicestate.Replica{{Job: 1, Version: 1, Retiring: true}, {Job: 2, Version: 2}},
		Older: []servicestate.Version{{Number: 1}}, Current: servicestate.Version{Number: 2, App: servicestate.Membership{Name: "shop"},
			Spec: servicestate.Spec{Image: "web", Metadata: &servicestate.Metadata{Name: "front"}}}}
	all, err := replicasOf(s, func(ids.Job) (jobstate.Job, error) { return jobstate.Job{}, nil })
	if err != nil || all[0].name != "front" || all[0].job.ID != 2 || all[1].name != all[1].id[:shortID]+"_front" {
		t.Errorf("%+v, %+v, %v", all[0], all[1], err)
	}
}

func TestLabelsAreThoseOfTheServingVersion(t *testing.T) {
	r := newRig(t)
	const next ids.Job = 9
	shown := func() (all []string) {
		for _, c := range get[[]docker.Summary](r, "/containers/json?"+filtered(`{"name":["shop"]}`)) {
			all = append(all, fmt.Sprint(c.Labels["tier"], len(c.Ports)))
		}
		return all
	}
	r.changeWeb(func(s *servicestate.Service, _ *jobstate.Job) {
		s.Previous = new(s.Current)
		s.Current.Number, s.Current.Spec.Metadata = 2, &servicestate.Metadata{Labels: map[string]string{"tier": "open"}}
		s.Replicas = append(s.Replicas, servicestate.Replica{Job: next, Version: 2})
		r.jobs[next] = jobstate.Job{ID: next, Incarnation: 1, Node: 2, State: jobstate.Running}
	})
	testenv.Await(t, "the new replica", func() bool { return len(shown()) == 2 })
	r.same("beside the old replica", shown(), "[front4 front4]")

	stream := json.NewDecoder(r.open(proxyJob, "GET /events?"+filtered(`{"event":["start"]}`)).Body)
	r.changeWeb(func(s *servicestate.Service, _ *jobstate.Job) { s.Replicas[0].Retiring = true })
	var m events.Message
	r.must(stream.Decode(&m))
	r.same("the event", m.Actor.Attributes["tier"], "open")
	r.same("once that retires", shown(), "[open1 open1]")

	r.changeWeb(func(s *servicestate.Service, _ *jobstate.Job) { s.Replicas = s.Replicas[:1] })
	testenv.Await(t, "the new replica's end", func() bool { return len(shown()) == 1 })
	r.same("while only a retiring replica runs", shown(), "[front4]")
}

func TestFailedRunsKeepTheirOutput(t *testing.T) {
	r := newRig(t)
	const first, unplaced, forgotten, next ids.Job = 6, 7, 8, 9
	crashed := r.web().ID
	r.print(webJob, 2, 1, "panic\n")
	r.changeWeb(func(s *servicestate.Service, j *jobstate.Job) {
		j.State, j.Code = jobstate.Exited, 2
		s.Replicas, s.Failure = []servicestate.Replica{{Job: next, Version: 1}}, servicestate.Failure{Job: webJob, Version: 1}
		s.FailedRuns = servicestate.FailedRuns{First: first, Latest: []ids.Job{unplaced, forgotten, webJob}}
		r.jobs[first], r.jobs[unplaced] = jobstate.Job{Node: 2, State: jobstate.Exited, Code: 1}, jobstate.Job{State: jobstate.Exited}
		r.jobs[next] = jobstate.Job{Incarnation: 1, Node: 2, State: jobstate.Running}
	})
	testenv.Await(t, "the successor", func() bool { return r.web().ID != crashed })
	r.same("running", r.names(filtered(`{"name":["shop"]}`)), "/shop-web-1")
	r.same("exited", r.names(filtered(`{"status":["exited"]}`)),
		fmt.Sprintf("/%.12s_shop-web-1 /%.12s_shop-web-1", crashed, makeID("container", "shop-web", uint64(first))))
	r.same("exit code", get[docker.InspectResponse](r, "/containers/"+crashed+"/json").State.ExitCode, "2")
	r.same("output", r.ask(proxyJob, "GET /containers/"+crashed+"/logs?stderr=1"), "200 \x02\x00\x00\x00\x00\x00\x00\x06panic\n")
}

func TestATruncatedLogIsAnError(t *testing.T) {
	r := newRig(t)
	const logs = "/containers/shop-web-1/logs?stdout=1"
	r.print(webJob, 1, 10, "one\n")
	r.change(func() { r.logError = errors.New("node lost") })
	for _, tty := range []bool{false, true} {
		r.changeWeb(func(s *servicestate.Service, _ *jobstate.Job) { s.Current.Spec.Container.TTY = tty })
		testenv.Await(t, "the terminal", func() bool { return r.web().Config.Tty == tty })
		for _, query := range []string{"", "&tail=5", "&follow=1&until=20"} {
			body, err := io.ReadAll(r.open(proxyJob, "GET "+logs+query).Body)
			r.same(fmt.Sprint(tty, query), []any{bytes.Contains(body, []byte("one\n")), bytes.Contains(body, []byte("node lost")) != tty, err}, "[true true unexpected EOF]")
		}
	}

	// A daemon that stops also closes the connection, but the handler may end first.
	r.change(func() { r.logError = nil })
	services, _ := r.Services()
	web, err := replicasOf(services[len(services)-1], r.Job)
	r.must(err)
	s := &socket{tenant: newTenant(ana), cluster: r}
	web[0].started = true
	s.tenant.publish(web)
	stopped, stop := context.WithCancel(t.Context())
	stop()
	defer func() { r.same("at a shutdown", recover(), http.ErrAbortHandler.Error()) }()
	s.ServeHTTP(httptest.NewRecorder(), httptest.NewRequestWithContext(stopped, http.MethodGet, logs+"&follow=1", nil))
}

func TestLogs(t *testing.T) {
	r := newRig(t)
	r.print(webJob, 1, 10, "one\ntw")
	r.print(webJob, 1, 11, "o\n")
	r.print(webJob, 2, 20, hostile+"\n")
	r.print(webJob, 1, 30, "three\n")
	const logs, both = "GET /containers/shop-web-1/logs?", "stdout=1&stderr=1&"
	split := func(body io.Reader) string {
		var out, errOut bytes.Buffer
		_, err := stdcopy.StdCopy(&out, &errOut, body)
		r.must(err)
		return out.String() + "|" + errOut.String()
	}
	for query, want := range map[string]string{
		both + "tail=all":                "one\ntwo\nthree\n|" + hostile + "\n",
		both + "tail=2":                  "three\n|" + hostile + "\n",
		both + "tail=0":                  "|",
		both + "since=20.5":              "three\n|",
		both + "since=0&until=11":        "one\ntwo\n|",
		"stderr=true":                    "|" + hostile + "\n",
		"stdout=1&timestamps=1&until=15": "1970-01-01T00:00:10.000000000Z one\n1970-01-01T00:00:10.000000000Z two\n|",
	} {
		r.same(query, split(r.open(proxyJob, logs+query).Body), want)
	}
	r.same("no stream", r.ask(proxyJob, logs)[:3], "400")
	r.same("bad time", r.ask(proxyJob, logs+both+"since=today")[:3], "400")

	follower := r.open(proxyJob, logs+both+"follow=1&tail=0").Body
	r.print(webJob, 1, 40, "four\n")
	frame := make([]byte, 13)
	_, err := io.ReadFull(follower, frame)
	r.must(err)
	r.same("followed", string(frame), "\x01\x00\x00\x00\x00\x00\x00\x05four\n")
	r.print(webJob, 0, 41, "a gap")
	r.print(webJob, 1, 42, strings.Repeat("x", maxTail))
	r.changeWeb(func(s *servicestate.Service, j *jobstate.Job) {
		s.Current.Spec.Container.TTY, j.State = true, jobstate.Exited
	})
	r.same("until its end", strings.TrimLeft(split(follower), "x"), "|unum: a gap\n")
	r.same("a tail beyond the limit", r.ask(proxyJob, logs+both+"tail=1")[:3], "400")
	testenv.Await(t, "the terminal", func() bool { return r.web().Config.Tty })
	r.same("with a terminal", r.ask(proxyJob, logs+both+"until=11"), "200 one\ntwo\n")
}

func TestStats(t *testing.T) {
	r := newRig(t)
	s := get[docker.StatsResponse](r, "/containers/shop-web-1/stats?stream=0")
	percent := 100 * uint64(s.CPUStats.OnlineCPUs) * (s.CPUStats.CPUUsage.TotalUsage - s.PreCPUStats.CPUUsage.TotalUsage) / (s.CPUStats.SystemUsage - s.PreCPUStats.SystemUsage)
	r.same("usage", []any{percent, s.PreRead.IsZero(), s.MemoryStats.Usage >> 20, s.MemoryStats.Limit >> 20, s.PidsStats.Current}, "[50 false 5 1024 3]")
	stream := json.NewDecoder(r.open(proxyJob, "GET /containers/shop-web-1/stats").Body)
	r.must(stream.Decode(&s))
	first := s.Read
	if r.must(stream.Decode(&s)); !s.PreRead.Equal(first) {
		t.Errorf("the second measurement follows %v, not %v", s.PreRead, first)
	}
	r.change(func() { r.silent = 2 })
	r.same("a silent node", r.ask(proxyJob, "GET /containers/shop-web-1/stats?stream=0&one-shot=1")[:3], "503")
	r.changeWeb(func(s *servicestate.Service, _ *jobstate.Job) { s.Replicas = nil })
	var err error
	for err == nil {
		err = stream.Decode(&s)
	}
	r.same("the stream of a removed container", err, "EOF")
}

func TestLimits(t *testing.T) {
	r := newRig(t)
	r.same("a long URL", r.ask(proxyJob, "GET /info?"+strings.Repeat("x", 2*maxHeader))[:3], "431")
	var stream *http.Response
	for range maxRequests {
		stream = r.open(proxyJob, "GET /events")
	}
	r.same("the last stream", stream.StatusCode, "200")
	r.same("one more request", r.ask(proxyJob, "GET /_ping")[:3], "503")
	r.same("another container", r.ask(rootJob, "GET /_ping"), "200 OK")
	stream.Body.Close()
	testenv.Await(t, "room for a request", func() bool { return r.ask(proxyJob, "GET /_ping") == "200 OK" })

	var last net.Conn
	for range maxConnections - maxRequests + 2 {
		var err error
		testenv.Await(t, "room in the kernel's queue", func() bool { last, err = net.Dial("unix", r.path(proxyJob)); return err == nil })
		defer last.Close()
	}
	last.SetReadDeadline(time.Now().Add(clientLimit / 2))
	_, err := last.Read(make([]byte, 1))
	r.same("one more connection", err, "EOF")
}

func TestStreamsEndWithTheirContainer(t *testing.T) {
	r := newRig(t)
	stream, began := r.open(proxyJob, "GET /events").Body, time.Now()
	r.change(func() { delete(r.jobs, proxyJob) })
	if io.Copy(io.Discard, stream); time.Since(began) > clientLimit/2 {
		t.Error("the stream has stayed open")
	}
}

func FuzzParameters(f *testing.F) {
	for _, seed := range []string{`{"name":["a.*"],"label":["a=b"]}`, `{"name":{"a":true}}`, "null", "12.5", "-62135596800.000000000"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if at, err := parseTime(text); err != nil && !at.IsZero() {
			t.Errorf("%v with the error %v", at, err)
		}
		filters, err := parseFilters(text)
		if err != nil {
			return
		}
		names, err := compilePatterns(filters["name"])
		matches, refused := criteria[string]{"name": func(name, v string) bool { return names[v].MatchString(name) },
			"label": func(_, v string) bool { return hasLabel(nil, v) }, "image": isImage}.matcher(filters)
		if err == nil && refused == nil {
			matches("web:1")
		}
	})
}
