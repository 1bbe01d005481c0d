package console

import (
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
)

// logTail is the number of each service's last lines with which a page begins.
const logTail = 500

// followLogs relays the output of the services in the parameters "service".
func followLogs(r *request) (any, error) {
	var names []string
	for _, name := range r.query["service"] {
		names = append(names, api.Text(name))
	}
	if len(names) == 0 {
		return nil, errs.E(errs.Invalid, "", "", "the request names no service")
	}
	stream, err := r.client.Services.Logs(r.ctx, &api.ServiceLogsRequest{Name: names[0], MoreNames: names[1:], Follow: true, Tail: new(uint32(logTail))})
	if err == nil {
		relay(r, stream.Recv, func(m *api.ServiceOutput) any {
			return map[string]any{"service": m.Service, "job": m.Job, "fd": m.Fd, "data": append([]byte{}, m.Data...)}
		})
	}
	return nil, err
}
