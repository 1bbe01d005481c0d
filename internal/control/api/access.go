package api

import (
	"google.golang.org/grpc/reflection/grpc_reflection_v1"
	"google.golang.org/grpc/reflection/grpc_reflection_v1alpha"
)

// rule says who may call a method.
type rule struct {
	admin bool   // root and the daemon's own user only
	try   string // what others are told to type
}

var everyone = rule{}

func admin(try string) rule { return rule{admin: true, try: try} }

// access is who may call what. Methods that are not here are refused to all.
var access = map[string]rule{
	Node_Status_FullMethodName:      everyone,
	Node_Healthy_FullMethodName:     everyone,
	Node_Version_FullMethodName:     everyone,
	Node_Config_FullMethodName:      everyone,
	Node_Loads_FullMethodName:       everyone,
	Node_Resolve_FullMethodName:     everyone,
	Node_Token_FullMethodName:       admin("sudo unum token"),
	Node_Tokens_FullMethodName:      admin("sudo unum token list"),
	Node_Revoke_FullMethodName:      admin("sudo unum token revoke ID"),
	Node_Leave_FullMethodName:       admin("sudo unum leave"),
	Node_Remove_FullMethodName:      admin("sudo unum remove NODE"),
	Node_Fence_FullMethodName:       admin("sudo unum fence NODE"),
	Node_Recover_FullMethodName:     admin("sudo unum recover NODE..."),
	Node_Meet_FullMethodName:        admin("sudo unum up --peer ADDR"),
	Node_HandOver_FullMethodName:    admin("sudo unum down --keep"),
	Node_StopCluster_FullMethodName: admin("sudo unum down --all"),
	Node_Drain_FullMethodName:       admin("sudo unum drain NODE"),
	Node_Undrain_FullMethodName:     admin("sudo unum undrain NODE"),
	Node_Maintain_FullMethodName:    admin("sudo unum maintenance NODE"),
	Node_Balance_FullMethodName:     admin("sudo unum balance once --dry-run"),
	Node_Digest_FullMethodName:      admin("run the command as root"),

	Power_Status_FullMethodName: everyone, // the service admits administrators
	Power_Set_FullMethodName:    everyone,
	Power_Sleep_FullMethodName:  everyone,
	Power_Wake_FullMethodName:   everyone,

	Upgrades_Status_FullMethodName:   everyone,
	Upgrades_Inspect_FullMethodName:  everyone,
	Upgrades_Restart_FullMethodName:  admin("sudo unum upgrade roll"),
	Upgrades_Finalize_FullMethodName: everyone, // the cluster state admits administrators

	Reliability_Facts_FullMethodName: everyone,

	Record_Get_FullMethodName:    everyone, // of these and of Users the record judges who may do what
	Record_Put_FullMethodName:    everyone,
	Record_Delete_FullMethodName: everyone,
	Record_List_FullMethodName:   everyone,
	Record_Watch_FullMethodName:  everyone,
	Record_Audit_FullMethodName:  everyone,

	Users_List_FullMethodName:   everyone,
	Users_Put_FullMethodName:    everyone,
	Users_Drop_FullMethodName:   everyone,
	Users_Invite_FullMethodName: everyone,
	Users_Login_FullMethodName:  everyone,
	Users_Logout_FullMethodName: everyone,
	Users_Whoami_FullMethodName: everyone,
	Users_People_FullMethodName: everyone,
	Users_Map_FullMethodName:    everyone,

	Volumes_List_FullMethodName:   everyone,
	Volumes_Create_FullMethodName: everyone, // the record judges who may
	Volumes_Delete_FullMethodName: everyone,
	Volumes_Set_FullMethodName:    everyone,

	Volumes_Snapshot_FullMethodName:       everyone, // as Create
	Volumes_ListSnapshots_FullMethodName:  everyone,
	Volumes_DeleteSnapshot_FullMethodName: everyone,
	Volumes_Check_FullMethodName:          everyone,
	Volumes_Quota_FullMethodName:          everyone, // only administrators see other users
	Volumes_Room_FullMethodName:           everyone,
	Volumes_Usage_FullMethodName:          everyone, // each what he could list himself
	Volumes_Find_FullMethodName:           everyone, // likewise
	Volumes_Send_FullMethodName:           everyone,
	Volumes_Compare_FullMethodName:        everyone,

	Jobs_List_FullMethodName:    everyone,
	Jobs_Kill_FullMethodName:    everyone, // the job's node asks whose it is
	Jobs_Forget_FullMethodName:  everyone, // the record knows whose it is
	Jobs_Wait_FullMethodName:    everyone,
	Jobs_Logs_FullMethodName:    everyone, // as Kill
	Jobs_Why_FullMethodName:     everyone,
	Jobs_Migrate_FullMethodName: everyone, // as Kill

	Jobs_Checkpoint_FullMethodName:     everyone, // likewise, and with his rights in the tree
	Jobs_ShowCheckpoint_FullMethodName: everyone,
	Jobs_Restore_FullMethodName:        everyone,

	Processes_List_FullMethodName: everyone, // of the caller's own jobs
	Processes_Kill_FullMethodName: everyone,

	Notices_Send_FullMethodName:     everyone,
	Notices_List_FullMethodName:     everyone, // the caller's own
	Notices_MarkRead_FullMethodName: everyone,

	Queue_Submit_FullMethodName:   everyone,
	Queue_List_FullMethodName:     everyone,
	Queue_Change_FullMethodName:   everyone, // the cluster state checks the owner
	Queue_Nodes_FullMethodName:    everyone,
	Queue_Accounts_FullMethodName: everyone,

	Queue_UserLimits_FullMethodName: everyone,
	Queue_Update_FullMethodName:     everyone, // the cluster state checks the owner
	Queue_Site_FullMethodName:       everyone,
	Queue_ChangeSite_FullMethodName: everyone, // the server requires an administrator

	Services_Put_FullMethodName:      everyone, // each checks the owner
	Services_List_FullMethodName:     everyone,
	Services_Scale_FullMethodName:    everyone,
	Services_Start_FullMethodName:    everyone,
	Services_Rollback_FullMethodName: everyone,
	Services_Remove_FullMethodName:   everyone,
	Services_Exec_FullMethodName:     everyone,
	Services_Run_FullMethodName:      everyone,
	Services_Logs_FullMethodName:     everyone,

	HTTPS_List_FullMethodName:     everyone, // the others check for an administrator
	HTTPS_Allow_FullMethodName:    everyone,
	HTTPS_Disallow_FullMethodName: everyone,
	HTTPS_SetACME_FullMethodName:  everyone,
	HTTPS_Renew_FullMethodName:    everyone,
	HTTPS_Import_FullMethodName:   everyone,
	HTTPS_Remove_FullMethodName:   everyone,

	Images_Uses_FullMethodName:          everyone, // of the caller's own images
	Images_VolumeStore_FullMethodName:   everyone,
	Images_RemoveVolumes_FullMethodName: everyone,

	Transactions_Run_FullMethodName:    everyone, // the kernel checks permissions in the view
	Transactions_Status_FullMethodName: everyone,

	Lost_List_FullMethodName: everyone, // each sees his own
	Lost_Read_FullMethodName: everyone,
	Lost_Drop_FullMethodName: everyone,

	Shares_Add_FullMethodName:         everyone, // the cluster state decides who may change shares and keys
	Shares_Set_FullMethodName:         everyone,
	Shares_List_FullMethodName:        everyone,
	Shares_Remove_FullMethodName:      everyone,
	Shares_CreateKey_FullMethodName:   everyone,
	Shares_ListKeys_FullMethodName:    everyone,
	Shares_RevokeKey_FullMethodName:   everyone,
	Shares_Certificate_FullMethodName: everyone,

	// Users manage their own secrets and schedules, and administrators all.
	Secrets_Set_FullMethodName:      everyone,
	Secrets_List_FullMethodName:     everyone,
	Secrets_Remove_FullMethodName:   everyone,
	Schedules_Add_FullMethodName:    everyone,
	Schedules_List_FullMethodName:   everyone,
	Schedules_Run_FullMethodName:    everyone,
	Schedules_Remove_FullMethodName: everyone,

	Offline_Volumes_FullMethodName:    everyone, // the service admits root and the owner of the mount
	Offline_Changes_FullMethodName:    everyone,
	Offline_Sync_FullMethodName:       everyone,
	Offline_Export_FullMethodName:     everyone,
	Offline_Discard_FullMethodName:    everyone,
	Offline_Keep_FullMethodName:       everyone,
	Offline_KeepOpened_FullMethodName: everyone,
	Offline_Unkeep_FullMethodName:     everyone,
	Offline_Hoard_FullMethodName:      everyone,
	Offline_Conflicts_FullMethodName:  everyone,
	Offline_Base_FullMethodName:       everyone,
	Offline_Resolved_FullMethodName:   everyone,

	VMs_Create_FullMethodName:  everyone, // each checks the owner
	VMs_List_FullMethodName:    everyone,
	VMs_Start_FullMethodName:   everyone,
	VMs_Stop_FullMethodName:    everyone,
	VMs_Remove_FullMethodName:  everyone,
	VMs_Console_FullMethodName: everyone,
	VMs_Screen_FullMethodName:  everyone,
	VMs_Set_FullMethodName:     everyone,

	Events_List_FullMethodName: everyone,
	// These services admit the cluster's administrators.
	Rekeying_Rekey_FullMethodName: everyone,

	DataPolicy_Endorse_FullMethodName: everyone,
	DataPolicy_List_FullMethodName:    everyone,
	DataPolicy_Check_FullMethodName:   everyone,
	Sites_Invite_FullMethodName:       everyone,
	Sites_Link_FullMethodName:         everyone,
	Sites_Grant_FullMethodName:        everyone,
	Sites_Revoke_FullMethodName:       everyone,
	Sites_Remove_FullMethodName:       everyone,
	Sites_List_FullMethodName:         everyone,
	Mirrors_Set_FullMethodName:        everyone,
	Mirrors_Update_FullMethodName:     everyone,
	Mirrors_Promote_FullMethodName:    everyone,
	Mirrors_List_FullMethodName:       everyone,
	SignOn_SetProvider_FullMethodName: everyone,
	SignOn_SetIdentity_FullMethodName: everyone,
	SignOn_Show_FullMethodName:        everyone,

	Users_BeginLogin_FullMethodName: everyone,

	Alerts_Add_FullMethodName:    everyone, // the service admits the cluster's administrators
	Alerts_List_FullMethodName:   everyone,
	Alerts_Remove_FullMethodName: everyone,
	Alerts_Test_FullMethodName:   everyone,

	Backups_Export_FullMethodName:        everyone, // the service admits the cluster's administrators
	Backups_Import_FullMethodName:        admin("sudo unum backup restore DEST"),
	Backups_CheckReceived_FullMethodName: everyone,
	Backups_Report_FullMethodName:        everyone,
	Backups_Status_FullMethodName:        everyone,

	Backups_ReportVerification_FullMethodName: everyone,

	Messages_Do_FullMethodName: everyone, // with the permissions of the file, or a right

	Console_Login_FullMethodName: everyone,

	grpc_reflection_v1.ServerReflection_ServerReflectionInfo_FullMethodName:      everyone,
	grpc_reflection_v1alpha.ServerReflection_ServerReflectionInfo_FullMethodName: everyone,
}
