"""read_seed.py LIBRARY DIR: prints what cloud-init's NoCloud source makes of the seed's files in DIR.
It looks at no device and no network, and configures nothing."""
import os, sys
sys.path.insert(0, sys.argv[1])
os.chdir(sys.argv[2])
os.environ["DEBUG_PROC_CMDLINE"] = ""
from cloudinit import dmi, helpers
from cloudinit.net import eni, network_state
from cloudinit.sources.DataSourceNoCloud import DataSourceNoCloud

dmi.read_dmi_data = lambda key: None  # this machine's own could name another seed
for name in "META-DATA", "NETWORK-CONFIG", "USER-DATA":
    os.renames(name, "seed/nocloud/" + name.lower())
source = DataSourceNoCloud({"datasource": {"NoCloud": {"fs_label": None}}}, None, helpers.Paths({"cloud_dir": ".", "run_dir": "."}))
assert source._get_data()
print(source.get_instance_id(), source.get_hostname().hostname, *source.get_public_ssh_keys())
print(eni.network_state_to_eni(network_state.parse_net_config_data(source.network_config)))
