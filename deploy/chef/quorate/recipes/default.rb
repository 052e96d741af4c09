# frozen_string_literal: true

quorate = node['quorate']
raise ArgumentError, "node['quorate']['package_url'] must name the Debian package" unless quorate['package_url']

config = Quorate::Config.render(quorate)
tls = data_bag_item(quorate['tls_data_bag'], quorate['tls_item'])

remote_file '/var/cache/quorate.deb' do
  source quorate['package_url']
  checksum quorate['package_checksum'] if quorate['package_checksum']
  mode '0644'
end

dpkg_package 'quorate' do
  source '/var/cache/quorate.deb'
  options '--force-confold'
  action :upgrade
end

directory Quorate::Config::CERTS do
  recursive true
  mode '0755'
end

# The member reloads these files without a restart.
{ 'ca.crt' => '0644', 'member.crt' => '0644', 'member.key' => '0640' }.each do |filename, permissions|
  pem = tls[filename] or raise ArgumentError, "the data bag item #{quorate['tls_item']} has no #{filename}"

  file "#{Quorate::Config::CERTS}/#{filename}" do
    content pem
    owner 'root'
    group 'quorate'
    mode permissions
    sensitive true
    backup false
  end
end

{
  Quorate::Config::OLD_KEY_FILE => quorate['encryption_old_key_item'],
  Quorate::Config::KEY_FILE => quorate['encryption_key_item']
}.compact.each do |key_file, key_item|
  key = data_bag_item(quorate['tls_data_bag'], key_item)['key']
  raise ArgumentError, "the data bag item #{key_item} has no key" unless key

  file key_file do
    content key
    owner 'root'
    group 'quorate'
    mode '0640'
    sensitive true
    backup false
  end
end

if (credentials_item = quorate['backup_credentials_item'])
  credentials = Quorate::Config.environment(data_bag_item(quorate['tls_data_bag'], credentials_item))

  file '/etc/quorate.env' do
    content credentials
    owner 'root'
    group 'root'
    mode '0600'
    sensitive true
    backup false
  end
else
  # A file that is gone has no time, so the configuration's time tells the restart's guard of the change.
  execute 'remove the backup credentials' do
    command 'touch --no-create /etc/quorate.yaml && rm /etc/quorate.env'
    only_if "grep -qsxF '#{Quorate::Config::HEADER}' /etc/quorate.env"
  end
end

file '/etc/quorate.yaml' do
  content config
  owner 'root'
  group 'quorate'
  mode '0640'
  verify '/usr/bin/quorate config check %{path}' # rubocop:disable Style/FormatStringToken
end

# A member is not ready until the cluster has formed. The run must not wait for that, because the other hosts may come
# later, and a member that is waiting counts as running.
service 'quorate' do
  start_command 'systemctl start --no-block quorate'
  restart_command 'systemctl restart --no-block quorate'
  status_command 'systemctl show --property=SubState --value quorate | grep -qxE "start|running"'
  action %i[enable start]
end

# Not a notification, which is lost if the run is interrupted.
if quorate['restart_on_change']
  execute 'restart quorate' do
    command 'systemctl restart --no-block quorate'
    only_if Quorate::NEEDS_RESTART
  end
end

if quorate['apply_content']
  secrets = quorate['apply_secrets_item'] ? data_bag_item(quorate['tls_data_bag'], quorate['apply_secrets_item']) : {}
  private_files = Quorate::Apply.client_files(tls).merge(Quorate::Apply.secret_files(secrets))

  directory Quorate::Apply::DIRECTORY do
    mode '0700'
  end

  private_files.merge(Quorate::Apply::STATE_FILE => quorate['apply_content']).each do |private_path, text|
    file private_path do
      content text
      owner 'root'
      group 'root'
      mode '0600'
      sensitive true
      backup false
    end
  end

  execute 'quorate apply' do
    command Quorate::Apply.command(quorate)
    not_if Quorate::Apply.guard(quorate)
    live_stream true
  end
end
