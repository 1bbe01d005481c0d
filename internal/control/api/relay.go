package api

import (
	"context"
	"io"
	"slices"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// relayed lists the methods that a storage node answers for the users of client nodes. It calls them as if the
// user were local, so none may change members, users, volumes, shares or credentials.
var relayed = []string{
	Node_Loads_FullMethodName, Images_Uses_FullMethodName, Events_List_FullMethodName,
	Jobs_List_FullMethodName, Jobs_Kill_FullMethodName, Jobs_Forget_FullMethodName, Jobs_Wait_FullMethodName,
	Jobs_Logs_FullMethodName, Jobs_Why_FullMethodName,
	Processes_List_FullMethodName, Processes_Kill_FullMethodName,
	Notices_Send_FullMethodName, Notices_List_FullMethodName, Notices_MarkRead_FullMethodName,
	Queue_Submit_FullMethodName, Queue_List_FullMethodName, Queue_Change_FullMethodName, Queue_Nodes_FullMethodName,
	Queue_Accounts_FullMethodName, Queue_UserLimits_FullMethodName, Queue_Update_FullMethodName, Queue_Site_FullMethodName,
	Volumes_List_FullMethodName, Volumes_ListSnapshots_FullMethodName, Volumes_Room_FullMethodName, Volumes_Usage_FullMethodName,
	Volumes_Find_FullMethodName, Volumes_Quota_FullMethodName,
	Messages_Do_FullMethodName,
}

// Method is a method with one request and any number of responses.
type Method struct {
	Name              string // as in the FullMethodName constants
	Request, Response protoreflect.MessageType
}

// RelayFunc answers a call by passing each response to send.
type RelayFunc func(ctx context.Context, m Method, req proto.Message, send func(proto.Message) error) error

// Relayed returns the named method, if client nodes may relay it.
func Relayed(name string) (Method, bool) {
	if !slices.Contains(relayed, name) {
		return Method{}, false
	}
	// The generated code that defines the name also registers the method and its types.
	d, _ := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(strings.Replace(name[1:], "/", ".", 1)))
	method := d.(protoreflect.MethodDescriptor)
	in, _ := protoregistry.GlobalTypes.FindMessageByName(method.Input().FullName())
	out, _ := protoregistry.GlobalTypes.FindMessageByName(method.Output().FullName())
	return Method{name, in, out}, true
}

// relayUnary returns the handler of a method: h, unless this server relays it.
func (s *Server) relayUnary(method string, h grpc.UnaryHandler) grpc.UnaryHandler {
	m, ok := Relayed(method)
	if !ok || s.Relay == nil {
		return h
	}
	return func(ctx context.Context, req any) (resp any, err error) {
		err = s.Relay(ctx, m, req.(proto.Message), func(r proto.Message) error { resp = r; return nil })
		return resp, err
	}
}

// relayStream is relayUnary for streams, and for all methods of services that are not registered.
func (s *Server) relayStream(method string, h grpc.StreamHandler) grpc.StreamHandler {
	m, ok := Relayed(method)
	if !ok || s.Relay == nil {
		return h
	}
	return func(_ any, ss grpc.ServerStream) error {
		req := m.Request.New().Interface()
		if err := ss.RecvMsg(req); err != nil {
			return err
		}
		return s.Relay(ss.Context(), m, req, func(r proto.Message) error { return ss.SendMsg(r) })
	}
}

// Invoke calls a method and passes each response to send.
func (c *Client) Invoke(ctx context.Context, m Method, req proto.Message, send func(proto.Message) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s, err := c.cc.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, m.Name)
	if err == nil {
		err = s.SendMsg(req)
	}
	for err == nil {
		resp := m.Response.New().Interface()
		if err = s.RecvMsg(resp); err == io.EOF {
			return nil
		} else if err == nil {
			err = send(resp)
		}
	}
	return err
}
