package console

import (
	"fmt"
	"strconv"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/view"
)

// name returns the service, virtual machine or schedule that a request is about.
func (r *request) name() string { return api.Text(r.http.PathValue("name")) }

// manages reports whether the pages should offer actions on something that has this local owner. The daemon decides.
func (r *request) manages(owner uint32) bool { return r.account.Admin || owner == r.cred.UID }

// attaches likewise reports whether the pages should offer a terminal or a screen, which other administrators lack.
func (r *request) attaches(owner uint32) bool { return r.account.Root || owner == r.cred.UID }

type service struct {
	view.ServiceJSON
	CommandLine string `json:"command_line"`
	Managed     bool   `json:"managed"`
	Attachable  bool   `json:"attachable"`

	ContainerLabels map[string]string `json:"container_labels,omitempty"` // only for a named service
}

// listServices returns all services, or the named one with the output of its last failure.
func listServices(r *request) (any, error) {
	resp, err := r.client.Services.List(r.ctx, &api.ListServicesRequest{Name: r.name(), Output: r.name() != ""})
	list := []service{}
	for _, p := range resp.GetServices() {
		s := service{view.ToServiceJSON(p), view.Command(p.Spec.GetCommand()), r.manages(p.Uid), r.attaches(p.Uid), nil}
		s.Env = nil // no page shows it
		if r.name() != "" {
			s.ContainerLabels = p.Spec.GetMetadata().GetLabels()
		}
		list = append(list, s)
	}
	return list, err
}

func scaleService(r *request) (any, error) {
	n, err := strconv.ParseUint(r.query.Get("replicas"), 10, 32)
	if err != nil {
		return nil, errs.E(errs.Invalid, "", "", "the number of replicas must be a whole number")
	}
	_, err = r.client.Services.Scale(r.ctx, &api.ScaleServiceRequest{Name: r.name(), Replicas: uint32(n)})
	return outcome{Text: fmt.Sprintf("the service is being scaled to %d", n)}, err
}

func restartService(r *request) (any, error) {
	resp, err := r.client.Services.List(r.ctx, &api.ListServicesRequest{Name: r.name()}) // no service's name looks like a flag
	if err != nil {
		return nil, err
	}
	if !r.manages(resp.Services[0].Uid) { // the command would pull the image before the daemon refuses
		return nil, errs.E(errs.Permission, "", "", "service %q belongs to another user", r.name())
	}
	if s := resp.Services[0]; s.Spec.GetImage() != "" && s.Spec.GetUser() == "" && s.Uid != r.cred.UID {
		return nil, errs.E(errs.Permission, "", "", "only its owner can restart a service with an image").WithRemedy("scale it to 0 and back")
	}
	return r.run("the restart has begun", "", "service", "update", "--detach", r.name())
}

func rollBackService(r *request) (any, error) {
	_, err := r.client.Services.Rollback(r.ctx, &api.ServiceName{Name: r.name()})
	return outcome{Text: "the rollback has begun"}, err
}

func removeService(r *request) (any, error) {
	_, err := r.client.Services.Remove(r.ctx, &api.ServiceName{Name: r.name()})
	return outcome{Text: "the service is being removed"}, err
}
