package integration

import (
	"net"
	"sync"
	"time"
)

// bridge is a proxy whose connections can be broken, stopped, or swallowed.
type bridge struct {
	l      net.Listener
	to     string
	mu     sync.Mutex
	conns  map[net.Conn]struct{}
	hole   bool
	pause  bool
	closed bool

	// cut has the members whose traffic is swallowed, each with the links that have lost some.
	cut map[*member]map[*link]bool
	// dialer finds the member behind a connection.
	dialer func(net.Conn) *member
}

// link is a connection through a bridge.
type link struct {
	in net.Conn
	// Finding the dialer is slow, so it waits for the first partition.
	once   sync.Once
	dialer *member
}

func newBridge(from, to string, dialer func(net.Conn) *member) *bridge {
	b := &bridge{to: to, conns: map[net.Conn]struct{}{}, cut: map[*member]map[*link]bool{}, dialer: dialer}
	b.listen(from)
	return b
}

func (b *bridge) listen(address string) {
	l, err := net.Listen("tcp", address)
	if err != nil {
		panic(err)
	}
	b.l = l
	go b.serve(l)
}

func (b *bridge) serve(listener net.Listener) {
	for {
		in, err := listener.Accept()
		if err != nil {
			return
		}
		for {
			b.mu.Lock()
			paused := b.pause && !b.closed
			b.mu.Unlock()
			if !paused {
				break
			}
			time.Sleep(10 * time.Millisecond)
		}
		out, err := net.Dial("tcp", b.to)
		if err != nil {
			in.Close()
			continue
		}
		b.mu.Lock()
		b.conns[in], b.conns[out] = struct{}{}, struct{}{}
		b.mu.Unlock()
		l := &link{in: in}
		go b.copy(l, in, out)
		go b.copy(l, out, in)
	}
}

func (b *bridge) copy(l *link, to, from net.Conn) {
	buf := make([]byte, 32*1024)
	for {
		n, err := from.Read(buf)
		b.mu.Lock()
		hole := b.hole
		b.mu.Unlock()
		isCut := b.isCut(l)
		if n > 0 && !hole && !isCut {
			if _, werr := to.Write(buf[:n]); werr != nil {
				break
			}
		}
		if err != nil {
			break
		}
	}
	to.Close()
	from.Close()
	b.mu.Lock()
	delete(b.conns, to)
	delete(b.conns, from)
	b.mu.Unlock()
}

func (b *bridge) isCut(l *link) bool {
	b.mu.Lock()
	hasCuts := len(b.cut) > 0
	b.mu.Unlock()
	if !hasCuts {
		return false
	}
	l.once.Do(func() { l.dialer = b.dialer(l.in) })
	b.mu.Lock()
	defer b.mu.Unlock()
	links, isCut := b.cut[l.dialer]
	if isCut {
		links[l] = true
	}
	return isCut
}

// setCut starts or stops swallowing what one member sends and receives.
func (b *bridge) setCut(dialer *member, isCut bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if isCut {
		b.cut[dialer] = map[*link]bool{}
		return
	}
	// A stream that has lost bytes cannot continue.
	for l := range b.cut[dialer] {
		l.in.Close()
	}
	delete(b.cut, dialer)
}

func (b *bridge) Reset() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for c := range b.conns {
		c.Close()
	}
}

func (b *bridge) setHole(hole bool)   { b.mu.Lock(); b.hole = hole; b.mu.Unlock() }
func (b *bridge) setPause(pause bool) { b.mu.Lock(); b.pause = pause; b.mu.Unlock() }
func (b *bridge) Close() {
	b.mu.Lock()
	b.closed = true
	b.mu.Unlock()
	b.l.Close()
	b.Reset()
}
