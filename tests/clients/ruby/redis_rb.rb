# frozen_string_literal: true

# The steps `put` and `get` in redis-rb. `tests/e2e/matrix.py` says what each step does.

require "json"
require "redis"

mode, addresses = ARGV
sentinels = addresses.split(",").map do |address|
  host, port = address.split(":")
  { host: host, port: Integer(port), password: ENV["SENTINEL_PASSWORD"] }
end
tls = ENV["REDIS_CA"] ? { ssl: true, ssl_params: { ca_file: ENV["REDIS_CA"] } } : {}
role = mode == "replica" ? :slave : :master
client = Redis.new(host: "mymaster", sentinels: sentinels, role: role, password: ENV["REDIS_PASSWORD"], **tls)

$stdout.sync = true
$stdin.each_line do |line|
  name, key, value = JSON.parse(line)
  case name
  when "put" then client.set(key, value)
  when "get" then found = client.get(key)
  else raise ArgumentError, "no step #{name}"
  end
  puts JSON.generate(ok: found)
rescue StandardError => e
  puts JSON.generate(error: "#{e.class}: #{e.message}")
end
