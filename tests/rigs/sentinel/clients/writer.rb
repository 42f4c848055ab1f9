# writer.rb KIND HOST...: redis-client and Sidekiq with their defaults. See ../writers.py.
require "sidekiq"

kind, *hosts = ARGV
$stdout.sync = true
options = {name: "mymaster", sentinels: hosts.map { |host| {host: host, port: 26379} }}

class Note
  include Sidekiq::Job

  def perform(number) = $stdout.write("done #{number}\n")
end

if kind == "sidekiq"
  Sidekiq.configure_embed do |config|
    config.redis = options
    config.logger.level = Logger::FATAL
  end.run
else
  client = RedisClient.sentinel(**options).new_client
end

6000.times do |number|
  client ? client.call("RPUSH", kind, number) : Note.perform_async(number)
  $stdout.write("ok #{number}\n")
rescue RedisClient::Error => error
  $stdout.write("error #{error.class}: #{error.message}\n")
ensure
  sleep 0.05
end
