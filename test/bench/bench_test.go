package main

import (
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/test/devcluster"
	"github.com/consulexec/consulexec/test/faults"
)

func TestMain(m *testing.M) {
	if isClient() {
		clientMain()
		return
	}
	os.Exit(m.Run())
}

// TestMeasure does small works with each client.
func TestMeasure(t *testing.T) {
	if testing.Short() {
		t.Skip("needs a real Consul, which -short leaves out")
	}
	t.Parallel()
	virtual := work{runs: 1, over: time.Second, nodes: 100, chunks: 2, size: 300}
	for client, w := range map[string]work{ownClient: virtual, consulExec: virtual, noClient: virtual, withClient: {runs: 4, over: time.Second}} {
		t.Run(client, func(t *testing.T) {
			t.Parallel()
			figures, err := measure(t.Context(), w, client)
			if err != nil {
				t.Fatal(err)
			}
			for _, f := range figures {
				if f.value <= 0 && client != noClient && runtime.GOOS == "linux" || f.name == "whole" && f.value != 4 {
					t.Errorf("%s: "+f.format, f.name, f.value)
				}
			}
		})
	}
}

// TestMeasureAccident has each client run the command of accidents. The accident would
// come too late, so all nodes are whole.
func TestMeasureAccident(t *testing.T) {
	if testing.Short() {
		t.Skip("needs a real Consul, which -short leaves out")
	}
	t.Parallel()
	cluster := devcluster.Start(t, devcluster.Config{Nodes: devcluster.Nodes(1, 1)})
	for name, run := range map[string]unluckyRun{"own": runOwn(), "recovery": runOwn(consulexec.WithRecovery(time.Minute)), "consul exec": runConsulExec} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			whole, err := measureAccident(t.Context(), cluster, t.TempDir(), faults.Groups[0].Accidents[0], time.Hour, run)
			if whole != 2 || err == nil {
				t.Errorf("%d of 2 nodes are whole, error %v", whole, err)
			}
		})
	}
}

// TestAgents sends two events to a virtual node, which runs the job twice. Another node
// is fenced, and does not run it.
func TestAgents(t *testing.T) {
	srv := exectest.NewServer(exectest.Node("server"))
	defer srv.Close()
	client := srv.Client()
	a := newAgents(work{over: time.Millisecond, nodes: 3, chunks: 1, size: 10}, client)
	defer a.close()
	var sessions []string
	for range 2 {
		id, _, err := client.Session().Create(&api.SessionEntry{Behavior: api.SessionBehaviorDelete}, nil)
		if err != nil {
			t.Fatal(err)
		}
		sessions = append(sessions, id)
	}
	folder := "_rexec/" + sessions[0] + "/"
	if _, _, err := client.KV().Acquire(&api.KVPair{Key: folder + "sim-00001/ack", Session: sessions[1]}, nil); err != nil {
		t.Fatal(err)
	}
	a.obey("^sim-0000[01]$", fmt.Appendf(nil, `{"Prefix": "_rexec", "Session": %q}`, sessions[0]))
	a.obey("^sim-00000$", fmt.Appendf(nil, `{"Prefix": %q, "Session": %q}`, folder+"2", sessions[0]))
	a.running.Wait()
	keys, _, err := client.KV().Keys(folder, "", nil)
	keys = slices.DeleteFunc(keys, func(key string) bool { return !strings.HasSuffix(key, "/exit") })
	want := []string{folder + "2/" + sessions[0] + "/sim-00000/exit", folder + "sim-00000/exit"}
	if err != nil || !slices.Equal(keys, want) {
		t.Errorf("exits %q, want %q, error %v", keys, want, err)
	}
}
