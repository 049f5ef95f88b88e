package equivalence

import "net"

// Event is something that happens to a proxy or its servers during a test scenario, such as a reload,
// and that no client may notice.
type Event string

// The events.
const (
	TakeOver Event = "take over" // a new process takes the clients
	Reload   Event = "reload"    // the configuration is reloaded
	Pause    Event = "pause"     // the followers stop replay, unless it is stopped
	Resume   Event = "resume"    // the followers catch up, and the proxy reads from them again
)

// eventType is the message type that marks a step as an Event. The protocol has no message of this
// type, and it is never sent.
const eventType = '!'

func (e Event) message() message { return message{eventType, string(e)} }

// Count returns how often the event occurs in the scene.
func (s Scene) Count(e Event) (n int) {
	for _, step := range s {
		if step.messages[0] == e.message() {
			n++
		}
	}
	return n
}

// Target is the server or proxy that a scene runs against. Sessions that run concurrently call it
// concurrently.
type Target interface {
	Dial() (net.Conn, error)
	Start(Event) // begins the event; it need not wait for the event to end
}

// server is a Target that ignores events.
type server string

func (s server) Dial() (net.Conn, error) { return net.DialTimeout("tcp", string(s), responseTimeout) }
func (server) Start(Event)               {}
