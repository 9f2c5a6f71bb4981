package devcluster

import (
	"encoding/json"
	"os"
	"path/filepath"
)

const (
	// configFile holds this package's settings.
	configFile = "agent.json"

	// extraConfigFile holds Node.Config. Consul's HCL parser also reads JSON.
	extraConfigFile = "extra.hcl"

	// protectionFile holds the settings that keep other users out. The agent reads it after the other
	// files, so Node.Config cannot override it.
	protectionFile = "protection.hcl"

	// certificateFile is both the agent's certificate and its CA.
	certificateFile = "certificate.pem"
	keyFile         = "key.pem"
)

// writeConfig writes an agent's configuration files.
func (c *Cluster) writeConfig(a *agent) error {
	config, err := json.MarshalIndent(c.agentConfig(a), "", "  ")
	if err != nil {
		return err
	}

	files := map[string]string{
		configFile:      string(config),
		extraConfigFile: a.node.Config,
		protectionFile:  "",
	}
	if c.protection != nil {
		files[protectionFile] = c.protection.settings()
		files[certificateFile] = c.protection.certificate.CertPEM
		files[keyFile] = c.protection.certificate.KeyPEM
	}

	for name, content := range files {
		if err := os.WriteFile(filepath.Join(a.dir, name), []byte(content), 0o600); err != nil {
			return err
		}
	}
	return nil
}

func (c *Cluster) agentConfig(a *agent) map[string]any {
	lanServers, wanServers := c.joinAddresses(a.node.Datacenter)
	config := map[string]any{
		"node_name":           a.node.Name,
		"datacenter":          a.node.Datacenter,
		"primary_datacenter":  c.primaryDatacenter(),
		"data_dir":            filepath.Join(a.dir, "data"),
		"bind_addr":           a.host.ip,
		"client_addr":         loopback,
		"ports":               c.portConfig(a),
		"server":              a.node.Server,
		"disable_remote_exec": a.node.ExecDisabled,
		"log_level":           "INFO",

		"retry_join": lanServers,
		// The first attempt to join fails, because the servers are not listening yet. With Consul's
		// default interval, every start would therefore take 30 s.
		"retry_interval": "1s",
		// Let a node that left the cluster join it again after a restart.
		"rejoin_after_leave": true,

		"performance": map[string]any{
			"raft_multiplier": c.raftMultiplier(len(lanServers)),
			// The default of 5 s is meant for the requests of a large cluster.
			"leave_drain_time": "1s",
		},

		// Remote exec needs neither of these features, which slow down the start or use the network.
		"disable_update_check": true,
		"connect":              map[string]any{"enabled": false},
	}

	if a.node.Server {
		config["bootstrap_expect"] = len(lanServers)
		if len(wanServers) > 0 {
			config["retry_join_wan"] = wanServers
			config["retry_interval_wan"] = "1s"
		}
	}
	if c.hasACLs() {
		config["acl"] = c.aclConfig(a)
	}
	if c.protection != nil {
		config["ca_file"] = filepath.Join(a.dir, certificateFile)
		config["cert_file"] = filepath.Join(a.dir, certificateFile)
		config["key_file"] = filepath.Join(a.dir, keyFile)
	}
	return config
}

// raftMultiplier returns the factor for Raft's timeouts in a datacenter with this many servers; see
// [Config.FastElections]. Consul's default of 5 is meant for very small machines.
func (c *Cluster) raftMultiplier(numServers int) int {
	// A single server never steps down, and a larger factor would only delay its start.
	if c.fastElections || numServers == 1 {
		return 1
	}
	return 3
}

// joinAddresses returns the Serf addresses of the servers: lan for those in the given datacenter,
// and wan for those in the other datacenters.
func (c *Cluster) joinAddresses(datacenter string) (lan, wan []string) {
	for _, a := range c.agents {
		if !a.node.Server {
			continue
		}
		if a.node.Datacenter == datacenter {
			lan = append(lan, a.clusterAddr(portSerfLAN))
		} else {
			wan = append(wan, a.clusterAddr(portSerfWAN))
		}
	}
	return lan, wan
}

func (c *Cluster) portConfig(a *agent) map[string]int {
	const disabled = -1
	ports := map[string]int{
		"server":   a.ports.port(portServer),
		"serf_lan": a.ports.port(portSerfLAN),
		"serf_wan": a.ports.port(portSerfWAN),
		"http":     disabled,
		"https":    disabled,
		"dns":      disabled,
		"grpc":     disabled,
	}
	ports[c.scheme] = a.ports.port(portHTTP)
	if c.version.atLeast(1, 14) { // older versions reject this setting
		ports["grpc_tls"] = disabled
	}
	return ports
}

func (c *Cluster) aclConfig(a *agent) map[string]any {
	tokens := map[string]any{}
	if a.node.Server {
		managementKey := "master"
		if c.version.atLeast(1, 11) {
			managementKey = "initial_management"
		}
		tokens[managementKey] = c.managementToken
		tokens["replication"] = c.managementToken
	}

	return map[string]any{
		"enabled":                  true,
		"default_policy":           "deny",
		"enable_token_persistence": true, // an agent keeps its token after a restart
		"enable_token_replication": true, // tokens are valid in every datacenter
		"tokens":                   tokens,
	}
}
