package node

import (
	"context"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/cluster/vip"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/gateway/messages"
	"github.com/unum-os/unum/internal/gateway/shares"
	"github.com/unum-os/unum/internal/member/health"
	"github.com/unum-os/unum/internal/member/signon"
	"github.com/unum-os/unum/internal/service/controller"
	"github.com/unum-os/unum/internal/service/endpoints"
	"github.com/unum-os/unum/internal/service/https/certs"
	"github.com/unum-os/unum/internal/service/https/router"
	"github.com/unum-os/unum/internal/service/notice"
	"github.com/unum-os/unum/internal/service/probe"
	"github.com/unum-os/unum/internal/service/proxy"
	"github.com/unum-os/unum/internal/service/schedule"
	"github.com/unum-os/unum/internal/service/secret"
	"github.com/unum-os/unum/internal/service/serviceapi"
)

// features lists the builders of a server node's features. A builder creates the feature's parts, registers its control
// API, and returns what the node must know of it. It may use what the builders before it have put into provided.
var features = []func(*serverParts) (feature, error){
	openReliability,
	openMessages,
	openPower,
	openShares,
	openNotices,
	openSchedules,
	openSignOn,
	openRekeying,
	openConsole,
	openHTTPS,
	openServiceNetwork,
	openServices,
	openEngine,
	openVMs,
	openBackups,
	openAlerts,
	openSites,
}

// feature is all that a feature hands to the node. Each field may be empty.
type feature struct {
	stage      stage
	parts      []part // in the order of starting
	checks     []health.Check
	collectors []prometheus.Collector
}

// stage says when a feature's parts start, and so when they stop: the last stage stops first. Within a stage, the order
// of features decides.
type stage int

const (
	// afterJobs is for features that start or serve jobs. They stop while the jobs still run.
	afterJobs stage = iota
	// beforeJobs is for features that jobs use. They stop after the jobs have ended, while the mount still works.
	beforeJobs
	// last is for features that must stop at once, so that another node takes over while this one still votes.
	last
)

// provided has the parts that one feature provides to later ones, and to the core through its hooks.
type provided struct {
	messages   *messages.Service
	tls        *pki.ServerCerts
	floating   *vip.Manager
	shares     *shares.Service
	notices    *notice.Service
	secrets    *secret.Server
	schedules  *schedule.Server
	signOn     *signon.Service
	certs      *certs.Service
	router     *router.Router
	endpoints  *endpoints.Watcher
	probe      *probe.Prober
	proxy      *proxy.Proxy
	controller *controller.Controller
	services   *serviceapi.Server

	consoleLogin func(context.Context, socket.Cred) (url string, expires time.Time, err error)
}

// partsAt returns the features' parts of one stage.
func partsAt(st stage, all []feature) (parts []part) {
	for _, f := range all {
		if f.stage == st {
			parts = append(parts, f.parts...)
		}
	}
	return parts
}

func healthChecks(all []feature) (checks []health.Check) {
	for _, f := range all {
		checks = append(checks, f.checks...)
	}
	return checks
}
