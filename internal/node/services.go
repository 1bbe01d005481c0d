package node

import (
	"github.com/unum-os/unum/internal/backup/backupapi"
	"github.com/unum-os/unum/internal/cluster/vip"
	"github.com/unum-os/unum/internal/service/controller"
	"github.com/unum-os/unum/internal/service/endpoints"
	"github.com/unum-os/unum/internal/service/https/certs"
	"github.com/unum-os/unum/internal/service/https/router"
	"github.com/unum-os/unum/internal/service/names"
	"github.com/unum-os/unum/internal/service/power"
	"github.com/unum-os/unum/internal/service/probe"
	"github.com/unum-os/unum/internal/service/proxy"
	"github.com/unum-os/unum/internal/service/schedule"
	"github.com/unum-os/unum/internal/service/secret"
	"github.com/unum-os/unum/internal/service/serviceapi"
)

// serviceParts are the parts of the service layer. Only storage nodes have them.
type serviceParts struct {
	controller *controller.Controller
	api        *serviceapi.Server
	power      *power.Service

	floating  *vip.Manager // shares use it too
	endpoints *endpoints.Watcher
	probe     *probe.Prober
	proxy     *proxy.Proxy
	router    *router.Router
	certs     *certs.Service
	names     *names.Publisher
	secrets   *secret.Server
	schedules *schedule.Server
	backups   *backupapi.Server
}
