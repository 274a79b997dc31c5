package main

// The DNS server is measured beside a process that only returns each datagram, which shows the cost of UDP itself.

import (
	"fmt"
	"net"
	"os"
	"time"

	"github.com/miekg/dns"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"quorate/tests/harness"
)

const (
	services        = 1000
	instances       = 3
	queriesInFlight = 32
)

func queries(r *run) {
	address := harness.Address(r)
	pid, answers := startResponder(r, address)
	var questions [services][]byte
	for i := range questions {
		packed, err := new(dns.Msg).SetQuestion(fmt.Sprintf("service-%d.quorate.internal.", i), dns.TypeA).Pack()
		r.must(err)
		questions[i] = packed
	}
	socket, err := net.Dial("udp", address)
	r.must(err)
	defer socket.Close()

	reply := make([]byte, 512)
	isAnswered := func(patience time.Duration) bool {
		socket.SetReadDeadline(time.Now().Add(patience))
		size, err := socket.Read(reply)
		const headerSize, answerCountAt = 12, 7
		return err == nil && size >= headerSize && reply[answerCountAt] == answers
	}
	r.await(func() bool {
		socket.Write(questions[services-1])
		return isAnswered(time.Second)
	})

	count, before := 0, r.cpu(pid)
	elapsed := timed(func() {
		for _, question := range questions[:queriesInFlight] {
			socket.Write(question)
		}
		for more := lasting(seconds(2)); more(count); count++ {
			if !isAnswered(time.Second) {
				r.Fatal("a query got no answer, or a wrong one")
			}
			socket.Write(questions[count%services])
		}
	})
	r.add("queries/s", float64(count)/elapsed.Seconds(), perSecond)
	r.add("CPU per query", usage{cpu: r.cpu(pid) - before}.microsPer(count), micros)
}

// startResponder returns the process that answers, and the number of records in each of its answers.
func startResponder(r *run, address string) (pid int, answers byte) {
	if r.subject != quorate {
		self, err := os.Executable()
		r.must(err)
		pid, _ = r.launch(self, "-echo="+address)
		return pid, 0
	}

	member := r.start(1, "--quorate-dns-listen="+address).Members[0]
	r.fill(member, services*instances, func(i int, put *pb.PutRequest) {
		put.Key = fmt.Appendf(nil, "services/service-%d/%d", i/instances, i)
		put.Value = fmt.Appendf(nil, `{"Addr":"10.0.%d.%d:80"}`, i/256, i%256)
	})
	harness.Eventually(r, harness.ReadyLimit, "the zone", func() error {
		if _, metrics := harness.Page(r, member.ClientURL+"/metrics"); number(metrics, "quorate_dns_keys ") < services*instances {
			return harness.Wanted("keys are missing")
		}
		return nil
	})
	return member.PID(), instances
}

func echo(address string) error {
	socket, err := net.ListenPacket("udp", address)
	if err != nil {
		return err
	}
	udp, datagram := socket.(*net.UDPConn), make([]byte, 512)
	for {
		size, sender, err := udp.ReadFromUDPAddrPort(datagram)
		if err != nil {
			return err
		}
		udp.WriteToUDPAddrPort(datagram[:size], sender)
	}
}
