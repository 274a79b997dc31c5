package services

// A proxy keeps a watch open when it has lost its members.

import (
	"testing"

	. "quorate/tests/harness"
)

func TestRenderReportsAnOutageBehindAProxy(t *testing.T) {
	s := newScene(t)
	s.put("app/a", "0")
	proxy := s.server.StartProxy()
	launch := func(folder string) *process {
		p := s.prepare("render", "app", "--to-folder="+folder, "--wait=0")
		p.Args[3] = proxy.ClientURL
		return p.launch()
	}
	running := launch("running")
	s.awaitFile("running/a", "0")

	s.server.Kill()
	starting := launch("starting")
	for _, p := range []*process{running, starting} {
		p.says("the cluster does not serve", 1)
	}

	s.server.Start(s.server.Name+"="+s.server.PeerURL, "new")
	s.server.AwaitReady()
	s.client = Client(t, s.server)
	s.put("app/a", "1")
	s.awaitFile("running/a", "1")
	s.awaitFile("starting/a", "1")
	running.says("the cluster serves again", 1)
}

// The first proxy reaches the member only through another one, which then fails.
func TestRenderLeavesAProxyThatHasLostItsMembers(t *testing.T) {
	s := newScene(t)
	s.put("app/a", "0")
	link := s.server.StartProxy()
	p := s.prepare("render", "app", "--to-folder=out", "--wait=0")
	p.Args[3] = link.StartProxy().ClientURL + "," + s.server.StartProxy().ClientURL
	p.launch()
	s.awaitFile("out/a", "0")

	link.Kill()
	s.put("app/a", "1")
	s.awaitFile("out/a", "1")
}
