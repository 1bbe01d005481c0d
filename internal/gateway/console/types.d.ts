// The responses of the console's server. The Go types of the same names define them.

interface Session { user: string; admin: boolean; root: boolean; node: string; cluster: string; mount: string; build: string }

interface Condition { code: string; severity: "error" | "warning" | "info"; subject?: string; text: string; remedy?: string }
interface Health { conditions: Condition[]; majority: boolean }

interface Member {
  id: string; hostname: string; addr: string; role: string; state: string; alive: boolean; jobs: number; cpus: number;
  load_per_cpu: number; guest?: boolean; drained?: boolean; reserved?: boolean; power?: string; silent_seconds?: number;
  cpu_used?: number; memory_used?: number; memory_total?: number; price?: number; uptime_seconds?: number;
}

interface Series { node: string; values: Record<string, (number | null)[]> }
interface Plot { start: number; step: number; slots: number; series: Series[] }

interface Disk { id: string; hostname: string; alive: boolean; disk_bytes: number; content_bytes: number; other_bytes: number; free_bytes: number }
interface Volume {
  name: string; state: string; path: string; leader?: string; files: number; bytes: number; copies: number; quota?: number;
  compressed?: boolean; ec?: { data: number; parity: number }; snapshot_bytes: number; snapshots_more?: boolean;
}
interface Capacity { free_bytes: number; used_bytes: number; copies: number; nodes: Disk[]; volumes: Volume[] }
interface Snapshot { volume: string; name: string; path: string; taken: string; files: number; bytes: number }
interface Verification { finished?: string; checksums_only?: boolean; damaged?: string[]; next?: string }
interface BackupDestination { destination: string; state: string; last_success?: string; next?: string; verification: Verification; problems?: string[] }
interface Share {
  name: string; path: string; protocols: string[]; read_only: boolean; public: boolean; cors?: string[]; allow?: string[]; address?: string;
  servers?: string[]; problems?: string[];
}

interface Amount { cpus: number; memory: number; resources?: Record<string, number> }
interface Job {
  id: number; label: string; array?: number; tasks: number; phase: "running" | "waiting" | "ended"; state: string; queued: boolean;
  user: string; mine: boolean; name: string; command: string; cwd: string; nodes?: string[]; node_count?: number; request?: Amount;
  submitted?: string; start?: string; end?: string; deadline?: string; elapsed: number; time_limit?: number; cpu_seconds?: number;
  memory?: number; exit_code?: number; reason?: string; text?: string; advice?: string; at_risk?: string; after?: number[];
  moves?: number; output?: string;
}
interface JobPage { jobs: Job[]; total: number; offset: number; page_size: number; running: number; waiting: number; notes?: string[] }
interface QueueNode { host: string; status: string; capacity: Amount; allocated: Amount }
interface Candidate { node: string; total: number; refused?: string; prices: { resource: string; price: number }[] }
interface Why { placement?: { chosen?: string; policy?: string; candidates?: Candidate[] }; nodes?: QueueNode[] }
interface Output { fd: number; data: string; service?: string; job?: number }
interface Outcome { text: string; warnings?: string[] }

interface UserUsage { user: string; jobs: number; cpu_hours: number; memory_gib_hours: number; gpu_hours: number; slots: number[] }
interface Usage { start: number; step: number; slots: number; users: UserUsage[] }

interface Entry { name: string; type: "file" | "directory" | "link" | "other"; size: number; mode: string; owner: string; modified: string }
interface Listing { entries: Entry[]; total: number; more: boolean; writable: boolean; snapshot?: string; live?: string }
interface Version { snapshot: string; taken: string; path: string; size: number; modified: string; current: boolean }

interface Replica { job: number; node?: string; version: number; state: string; why?: string }
interface ServiceFailure { version: number; why: string; time: string; rolled_back: boolean; output?: string }
interface ServiceStatus {
  name: string; owner: string; state: string; wanted: number; healthy: number; version: number; previous_version?: number;
  image?: string; secrets?: string[]; ports: string[]; hosts?: string[]; address?: string; health?: string; replicas: Replica[];
  failure?: ServiceFailure; waiting?: string; problems?: string[]; restarts: number; last_restart?: { why: string; time: string };
}
interface Service extends ServiceStatus { managed: boolean; attachable: boolean; command_line: string; container_labels?: Record<string, string> }
interface Application {
  name: string; owner: string; uid: number; mine: boolean; managed: boolean; attachable: boolean; state: string; dir?: string;
  missing?: string[]; services: Record<string, ServiceStatus>;
}
interface AppMount { service: string; source: string; target?: string; read_only: boolean; folder?: string }
interface AppDetails extends Application { mounts: AppMount[]; own_volumes?: string[] }
interface AppFile { path: string; text: string; revision: string }
interface VM {
  name: string; owner: string; managed: boolean; attachable: boolean; state: string; why?: string; job?: number; node?: string; cpus: number; memory: number;
  accelerator?: string; disk?: string; ports: string[]; address?: string;
}
interface Schedule {
  name: string; user: string; uid: number; when: string; tz: string; action: string; dir?: string; problem?: string; next?: string;
  last?: { planned?: string; result: string; job?: number };
}
interface ClusterEvent { id: string; time: string; kind: string; summary: string; jobs?: number[]; severity?: string }
interface EventList { events: ClusterEvent[]; total: number; stale: boolean }
interface Notice { number: number; time: string; sender: string; node: string; text: string }
interface NoticeList { notices: Notice[]; read: number }

interface SignOnStep {
  pending?: string;
  url?: string;
  redirect?: boolean;
  code?: string;
  interval?: number;
  link?: string;
}
