package console

import (
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/view"
)

func listSchedules(r *request) (any, error) {
	resp, err := r.client.Schedules.List(r.ctx, &api.ListSchedulesRequest{})
	list := []view.ScheduleJSON{}
	for _, s := range resp.GetSchedules() {
		list = append(list, view.ToScheduleJSON(s))
	}
	return list, err
}

func scheduleOf(r *request) *api.ScheduleRequest {
	return &api.ScheduleRequest{Name: r.name(), User: api.Text(r.http.PathValue("uid"))}
}

func runSchedule(r *request) (any, error) {
	_, err := r.client.Schedules.Run(r.ctx, scheduleOf(r))
	return outcome{Text: "the run was requested"}, err
}

func removeSchedule(r *request) (any, error) {
	_, err := r.client.Schedules.Remove(r.ctx, scheduleOf(r))
	return outcome{Text: "the schedule was removed"}, err
}
