package integration

import (
	"encoding/binary"
	"fmt"
	"math"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

// Peers reach a member through a bridge. All of them dial from 127.0.0.1, so the bridge tells them apart by the process
// that owns the other end of a connection.

// InjectPartition silently drops the traffic between the member and the others. Clients still reach all of them.
func (m *member) InjectPartition(t testing.TB, others ...*member) { m.setCut(others, true) }

// RecoverPartition undoes InjectPartition.
func (m *member) RecoverPartition(t testing.TB, others ...*member) { m.setCut(others, false) }

// Pause is etcd's name for a partition from all peers. The member keeps running.
func (m *member) Pause()  { m.setCut(m.cluster.Members, true) }
func (m *member) Resume() { m.setCut(m.cluster.Members, false) }

func (m *member) setCut(others []*member, isCut bool) {
	for _, other := range others {
		m.peerBridge.setCut(other, isCut)
		other.peerBridge.setCut(m, isCut)
	}
}

// dialer returns the member that has opened an accepted connection, or nil.
func (c *cluster) dialer(conn net.Conn) *member {
	socket := fmt.Sprintf("socket:[%d]", remoteInode(conn))
	var found *member
	c.processes.Range(func(m, pid interface{}) bool {
		descriptors, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
		for _, descriptor := range descriptors {
			if target, _ := os.Readlink(descriptor); target == socket {
				found = m.(*member)
			}
		}
		return found == nil
	})
	return found
}

// remoteInode returns the inode of the socket at the other end of a loopback connection, or 0 if that is closed.
//
// It asks sock_diag(7). Reading /proc/net/tcp takes so long that the connections which are not cut would time out.
func remoteInode(conn net.Conn) uint32 {
	const sockDiagByFamily, inodeOffset = 20, 84
	from, to := conn.RemoteAddr().(*net.TCPAddr), conn.LocalAddr().(*net.TCPAddr)
	request := struct {
		Header                     syscall.NlMsghdr
		Family, Protocol, _, _     uint8
		States                     uint32
		SourcePort, DestPort       [2]byte
		SourceAddress, DestAddress [16]byte
		Interface                  uint32
		Cookie                     uint64
	}{Family: syscall.AF_INET, Protocol: syscall.IPPROTO_TCP, States: math.MaxUint32, Cookie: math.MaxUint64}
	request.Header = syscall.NlMsghdr{Len: uint32(binary.Size(request)), Type: sockDiagByFamily, Flags: syscall.NLM_F_REQUEST}
	binary.BigEndian.PutUint16(request.SourcePort[:], uint16(from.Port))
	binary.BigEndian.PutUint16(request.DestPort[:], uint16(to.Port))
	copy(request.SourceAddress[:], from.IP.To4())
	copy(request.DestAddress[:], to.IP.To4())

	fd, err := syscall.Socket(syscall.AF_NETLINK, syscall.SOCK_DGRAM|syscall.SOCK_CLOEXEC, syscall.NETLINK_INET_DIAG)
	if err != nil {
		panic(err)
	}
	socket := os.NewFile(uintptr(fd), "sock_diag")
	defer socket.Close()
	if err := binary.Write(socket, binary.LittleEndian, request); err != nil {
		panic(err)
	}
	response := make([]byte, 1024)
	if _, err := socket.Read(response); err != nil {
		panic(err)
	}
	if binary.LittleEndian.Uint16(response[4:]) != sockDiagByFamily {
		return 0
	}
	return binary.LittleEndian.Uint32(response[inodeOffset:])
}
