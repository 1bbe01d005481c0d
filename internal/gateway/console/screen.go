package console

import (
	"github.com/coder/websocket"

	"github.com/unum-os/unum/internal/control/api"
)

// serveScreen connects a page's VNC viewer with a guest's VNC server. The session takes the place of VNC's password.
func serveScreen(r *request, ws *webSocket) (string, error) {
	stream, err := r.client.VMs.Screen(ws.ctx)
	if err != nil {
		return "", err
	}
	_ = stream.Send(&api.VMInput{Name: r.name()}) // Recv has the reason for a failure
	forwardInput(ws, stream.Send, func(_ websocket.MessageType, data []byte) (*api.VMInput, error) { return &api.VMInput{Data: data}, nil })
	greeted := false
	err = each(stream.Recv, func(out *api.VMOutput) error {
		if !greeted { // the server speaks first, so the daemon has admitted the user
			if err := ws.announceOpen(); err != nil {
				return err
			}
			greeted = true
		}
		return ws.write(websocket.MessageBinary, out.Data)
	})
	return "the guest has moved or stopped, or another viewer has taken over", err
}
