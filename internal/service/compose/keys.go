package compose

import (
	"fmt"
	"slices"
	"strings"
)

// rule says what becomes of a key. The zero value leaves the key, and all below it, to the translation.
type rule struct {
	below   rules    // for its own keys
	why     string   // it is not honoured
	refused bool     // the application would misbehave without it
	same    []string // values that ask for what Unum does anyway
}

// rules maps keys, separated by spaces, to their rule. "*" stands for names that the user chooses.
type rules map[string]rule

var honoured rule

func keys(below rules) rule                    { return rule{below: below} }
func named(below rules) rule                   { return keys(rules{"*": keys(below)}) }
func harmless(why string, same ...string) rule { return rule{why: "has no effect: " + why, same: same} }
func refused(why string, same ...string) rule  { return rule{why: why, refused: true, same: same} }

var (
	labels   = harmless("Unum keeps only a service's own labels")
	noModels = refused("Docker's model runner is not available")
	noGPUs   = refused("device requests are not supported; list the device files under devices")
)

// fileKeys covers what is left once the parser has applied version, include and extends.
func fileKeys() rules {
	files := named(rules{
		"name file environment content external": honoured,
		"labels":                                 labels,
		"driver driver_opts template_driver":     refused("drivers for secrets and configs are not supported"),
	})
	return rules{
		"name":            honoured,
		"services":        named(serviceKeys()),
		"secrets configs": files,
		"models":          noModels,
		"jobs":            refused("jobs are not supported; use a service that exits, or unum schedule"),
		"volumes": named(rules{
			"name external driver_opts": honoured,
			"labels":                    labels,
			"driver":                    refused("volume drivers are not supported; volumes are in /unum", "local"),
		}),
		"networks": named(rules{
			"name external internal": honoured,
			"labels":                 labels,
			"driver":                 refused("only bridge and overlay networks are supported", "bridge", "overlay"),
			"driver_opts":            harmless("a network has no bridge to configure"),
			"attachable":             harmless("any of your applications can join a network by its name", "true"),
			"enable_ipv4":            refused("private networks use IPv4", "true"),
			"enable_ipv6":            harmless("private networks use IPv4", "false"),
			"ipam": keys(rules{
				"driver options": refused("address drivers are not supported", "default"),
				"config":         keys(rules{"subnet": honoured, "ip_range gateway aux_addresses": harmless("Unum chooses the other addresses")}),
			}),
		}),
	}
}

func serviceKeys() rules {
	return rules{
		"image platform command entrypoint working_dir environment env_file profiles": honoured,
		"restart scale stop_grace_period stop_signal user group_add hostname":         honoured,
		"cap_add cap_drop privileged security_opt read_only init tty stdin_open":      honoured,
		"cpus cpu_quota cpu_period mem_limit mem_reservation pids_limit shm_size":     honoured,
		"container_name links expose network_mode dns dns_opt dns_search extra_hosts": honoured,
		"pull_policy sysctls tmpfs labels label_file use_api_socket volumes_from":     honoured,

		"x-unum":          keys(rules{"hosts address labels health health_timeout patience": honoured}),
		"depends_on":      named(rules{"condition required restart": honoured}),
		"ulimits":         named(rules{"soft hard": honoured}),
		"devices":         keys(rules{"source target permissions": honoured}),
		"secrets configs": keys(rules{"source target uid gid mode": honoured}),
		"healthcheck":     keys(rules{"test disable interval timeout retries start_period start_interval": honoured}),
		"volumes":         keys(mountKeys()),
		"deploy":          keys(deployKeys()),
		"build":           keys(buildKeys()),
		"ports": keys(rules{
			"target published protocol host_ip": honoured,
			"name app_protocol":                 harmless("it only describes the port"),
			"mode":                              harmless("a published port is open on every node", "ingress"),
		}),
		"networks": named(rules{
			"aliases ipv4_address":                                   honoured,
			"use_service_name_alias":                                 refused("a service has its name in each of its networks", "true"),
			"priority gw_priority driver_opts":                       harmless("a container has one interface for all its networks"),
			"ipv6_address link_local_ips mac_address interface_name": refused("only the IPv4 address of an interface can be chosen"),
		}),

		"annotations":        labels,
		"logging attach":     harmless("Unum keeps the output for unum app logs"),
		"develop":            harmless("Unum does not watch files"),
		"domainname":         harmless("a container has no NIS domain; put the full name in hostname"),
		"pull_refresh_after": harmless("pull_policy decides when an image is pulled"),
		"cgroup_parent blkio_config storage_opt cpuset cpu_shares cpu_count cpu_percent": harmless("Unum limits only CPU time, memory and processes"),
		"memswap_limit mem_swappiness oom_kill_disable oom_score_adj":                    harmless("the node decides on swapping, and on what to kill"),

		"gpus device_cgroup_rules":     noGPUs,
		"models":                       noModels,
		"umask":                        refused("a container starts with the umask 022; set another in its entrypoint", "18", "022", "0022"),
		"provider":                     refused("providers are not supported"),
		"runtime":                      refused("containers run on runc", "runc"),
		"credential_spec isolation":    refused("Windows containers are not supported", "default"),
		"cpu_rt_period cpu_rt_runtime": refused("real-time scheduling is not supported"),
		"pid": refused("a container cannot see other processes, because Unum fences and ends it through its own PID namespace; "+
			"remove the key, or run a program that needs the node's processes under systemd", "", "private"),
		"ipc uts cgroup userns_mode":    refused("a container cannot share this namespace", "", "private", "shareable"),
		"mac_address":                   refused("only the IPv4 address of an interface can be chosen"),
		"external_links":                refused("links to other applications are not supported; join an external network"),
		"pre_start post_start pre_stop": refused("hooks are not supported; use a service that exits, with depends_on"),
	}
}

func mountKeys() rules {
	return rules{
		"type source target read_only": honoured,
		"consistency":                  harmless("mounts are always consistent", "consistent"),
		"image":                        refused("images cannot be mounted"),
		"tmpfs":                        keys(rules{"size mode": honoured}),
		"volume":                       keys(rules{"nocopy subpath": honoured, "labels": labels}),
		"bind": keys(rules{
			"create_host_path": honoured,
			"selinux":          harmless("Unum sets no SELinux labels"),
			"propagation":      refused("mounts do not propagate", "private", "rprivate"),
			"recursive":        refused("the treatment of inner mounts cannot be chosen", "enabled"),
		}),
	}
}

func deployKeys() rules {
	return rules{
		"replicas":                      honoured,
		"labels":                        labels,
		"mode":                          refused("only replicated services are supported", "replicated"),
		"endpoint_mode":                 harmless("a service's name has one address", "vip"),
		"update_config rollback_config": harmless("replicas are replaced one by one, and a failed update is rolled back unless its new image has run"),
		"restart_policy":                keys(rules{"condition max_attempts": honoured, "delay window": harmless("the pause grows with each failure")}),
		"placement":                     keys(rules{"constraints": honoured, "preferences max_replicas_per_node": harmless("replicas are spread as evenly as possible")}),
		"resources": keys(rules{
			"limits":       keys(rules{"cpus memory pids": honoured}),
			"reservations": keys(rules{"cpus memory": honoured, "devices generic_resources": noGPUs}),
		}),
	}
}

func (all rules) of(name string) (rule, bool) {
	for names, r := range all {
		if names == "*" || slices.Contains(strings.Fields(names), name) {
			return r, true
		}
	}
	return rule{}, false
}

// judge reports the keys in a value that are not honoured. A key without a rule is refused.
func (k key) judge(all rules, value any) {
	if list, ok := value.([]any); ok {
		for _, item := range list {
			k.judge(all, item)
		}
	}
	mapping, _ := value.(map[string]any)
	if target, ok := mapping["target"]; ok { // a short form has no keys to find
		k = k.item(fmt.Sprint(target))
	}
	for name, value := range mapping {
		switch r, known := all.of(name); {
		case !known && name == "x-unum":
			k.at(name).refuse("this key belongs directly in a service")
		case !known && strings.HasPrefix(name, "x-"):
			if k.path != "" && !strings.HasPrefix(name, "x-#") { // not a holder of anchors, or the parser's own
				k.at(name).remark("has no effect: it is an extension for another program")
			}
		case !known:
			k.at(name).refuse("unknown key %+q", name)
		case r.below != nil:
			k.at(name).judge(r.below, value)
		case r.why == "", value == nil, slices.Contains(r.same, fmt.Sprint(value)):
		case r.refused:
			k.at(name).refuse("%s", r.why)
		default:
			k.at(name).remark("%s", r.why)
		}
	}
}
